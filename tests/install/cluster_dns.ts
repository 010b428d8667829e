import { createSocket } from "node:dgram";
import { once } from "node:events";

/** What names are made from. */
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

const HEADER_BYTES = 12;
const TYPE_A = 1;
const NO_SUCH_NAME = 3;
/** The start of a record: the question's name, type A, class IN, five seconds to live, four bytes of data. */
const RECORD = [0xc0, HEADER_BYTES, 0, TYPE_A, 0, 1, 0, 0, 0, 5, 0, 4];

function answer(query: Uint8Array, lookUp: (name: string) => readonly string[]): Uint8Array {
  const labels: string[] = [];
  let at = HEADER_BYTES;
  for (let length = query[at++]; length; length = query[at++]) {
    labels.push(new TextDecoder().decode(query.subarray(at, at += length)));
  }
  const addresses = lookUp(labels.join(".").toLowerCase());
  const records = query[at] === 0 && query[at + 1] === TYPE_A ? addresses : [];
  return Uint8Array.from([
    ...query.subarray(0, 2),
    ...[0x85, 0x80 | (addresses.length === 0 ? NO_SUCH_NAME : 0), 0, 1, 0, records.length, 0, 0, 0, 0],
    ...query.subarray(HEADER_BYTES, at + 4),
    ...records.flatMap((address) => [...RECORD, ...address.split(".").map(Number)]),
  ]);
}

/** Answers questions for IPv4 addresses. It keeps no cache and asks nobody else. */
export async function serveDns(host: string, lookUp: (name: string) => readonly string[]): Promise<AsyncDisposable> {
  const socket = createSocket("udp4");
  // An answer to a pod that has gone is lost, like any datagram.
  socket.on("message", (query, from) => socket.send(answer(query, lookUp), from.port, from.address, () => {}));
  await once(socket.bind(53, host), "listening");
  return { [Symbol.asyncDispose]: () => new Promise((resolve) => socket.close(resolve)) };
}
