/** The theme of VitePress, and the playground of the home page. */

import { type Theme, useData } from 'vitepress'
import DefaultTheme from 'vitepress/theme-without-fonts'
import { defineComponent, h, onMounted, onUnmounted, ref, watchEffect } from 'vue'

const Playground = defineComponent({
  setup() {
    const host = ref<HTMLElement>()
    const { isDark, lang } = useData()
    let end = (): void => {}
    onMounted(async () => {
      const { mount } = await import('../../playground/index.tsx')
      watchEffect(() => (host.value!.dataset['theme'] = isDark.value ? 'dark' : 'light'))
      end = mount(host.value!, lang.value.startsWith('zh') ? 'zh' : 'en')
    })
    onUnmounted(() => end())
    return () => h('div', { ref: host, class: 'holdfast-playground' })
  },
})

export default {
  extends: DefaultTheme,
  enhanceApp: ({ app }) => void app.component('Playground', Playground),
} satisfies Theme
