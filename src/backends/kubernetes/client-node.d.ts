/** Lets the build do without this optional peer. `load-driver.ts` declares what it calls. */
declare module '@kubernetes/client-node' {
  export const KubeConfig: new () => object
}
