/**
 * Resolves names as Kubernetes' cluster DNS does, from Services and EndpointSlices.
 *
 * @module
 */
/** The fields of a Service that DNS needs. */
export interface Service {
  readonly metadata: { readonly name: string; readonly namespace: string };
  readonly spec: { readonly clusterIP?: string };
}

/** The pods behind a Service. With `publishNotReadyAddresses`, all count as ready. */
export interface EndpointSlice {
  readonly metadata: { readonly namespace: string; readonly labels?: Readonly<Record<string, string>> };
  readonly endpoints:
    | readonly { addresses: readonly string[]; hostname?: string; conditions: { ready?: boolean } }[]
    | null;
}

/** The addresses of `SERVICE.NAMESPACE.svc.cluster.local`, or of a pod's name below it. */
export function addressesOf(name: string, services: Iterable<Service>, slices: Iterable<EndpointSlice>): string[] {
  const [, pod, serviceName, namespace] = /^(?:([^.]+)\.)?([^.]+)\.([^.]+)\.svc\.cluster\.local$/.exec(name) ?? [];
  const service = [...services].find(({ metadata }) =>
    metadata.name === serviceName && metadata.namespace === namespace
  );
  const address = service?.spec.clusterIP;
  if (address === undefined) return [];
  if (address !== "None" && pod === undefined) return [address];
  return [...slices]
    .filter(({ metadata }) =>
      metadata.namespace === namespace && metadata.labels?.["kubernetes.io/service-name"] === serviceName
    )
    .flatMap(({ endpoints }) => endpoints ?? [])
    .filter(({ conditions, hostname }) => conditions.ready !== false && (pod === undefined || pod === hostname))
    .flatMap(({ addresses }) => addresses);
}
