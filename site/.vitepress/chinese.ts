/**
 * The site's Chinese menu and labels. Only docs/zh/ is translated, so the menu also links to
 * English pages.
 */

import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { DefaultTheme, LocaleConfig } from 'vitepress'

const PAGES = [
  'README',
  'getting-started',
  'locking',
  'fencing',
  'backends/README',
  'backends/redis',
  'backends/etcd',
  'comparison',
  'recipes',
  'guarantees',
  'edge-cases',
]

export function chinese(folder: string): LocaleConfig<DefaultTheme.Config> {
  const translated = PAGES.map((page) => ({
    text: /^# (.+)$/m.exec(readFileSync(join(folder, `${page}.md`), 'utf8'))![1]!,
    link: page === 'README' ? '/zh/what-is-holdfast' : `/zh/${page.replace('README', '')}`,
  }))
  const english = [
    { text: '全部文档', link: '/documents' },
    { text: 'API', link: '/api/' },
    { text: '命令行', link: '/cli' },
  ]
  return {
    zh: {
      label: '简体中文',
      lang: 'zh-CN',
      description: 'Node.js 分布式锁',
      themeConfig: {
        nav: [
          { text: '指南', link: '/zh/getting-started' },
          { text: 'API', link: '/api/' },
          { text: '命令行', link: '/cli' },
        ],
        sidebar: [
          { text: '中文文档', items: translated },
          { text: '英文文档', items: english },
        ],
        outline: { label: '本页内容' },
        docFooter: { prev: '上一页', next: '下一页' },
        darkModeSwitchLabel: '深色模式',
        darkModeSwitchTitle: '切换到深色模式',
        lightModeSwitchTitle: '切换到浅色模式',
        langMenuLabel: '切换语言',
        returnToTopLabel: '回到顶部',
        sidebarMenuLabel: '菜单',
        skipToContentLabel: '跳到正文',
        search: {
          provider: 'local',
          options: {
            translations: {
              button: { buttonText: '搜索', buttonAriaLabel: '搜索' },
              modal: {
                backButtonTitle: '关闭搜索',
                displayDetails: '显示详情',
                noResultsText: '没有找到：',
                resetButtonTitle: '清除',
                footer: { closeText: '关闭', navigateText: '移动', selectText: '打开' },
              },
            },
          },
        },
      },
    },
  }
}
