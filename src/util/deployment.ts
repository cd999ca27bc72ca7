/** Recognizes a deployment, whose replicas would not exclude each other with local files. */

export function isProduction(): boolean {
  return process.env['NODE_ENV'] === 'production'
}

/** Whether this process runs in production or in a pod, which may also be a CI runner. */
export function isDeployed(): boolean {
  return isProduction() || Boolean(process.env['KUBERNETES_SERVICE_HOST'])
}
