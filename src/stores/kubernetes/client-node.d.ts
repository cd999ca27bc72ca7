/** Lets the build do without this optional peer. `kubeconfig.ts` declares the methods that it calls. */
declare module '@kubernetes/client-node' {
  export const KubeConfig: new () => object
}
