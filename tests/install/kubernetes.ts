/**
 * Starts a real Kubernetes cluster for the tests of the Helm chart.
 *
 * @module
 */
import { randomInt } from "node:crypto";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import { podman } from "../kits/containers/engine.ts";
import { until } from "../kits/nodes/mod.ts";
import { runTool } from "../kits/programs.ts";
import { REPOSITORY_ROOT } from "../kits/repository.ts";
import { serveDns } from "../kits/base/dns.ts";
import { addressesOf, type EndpointSlice, type Service } from "./cluster_dns.ts";

/** What {@link startKubernetes} needs, for `containerTest`. */
export const KUBERNETES_PROGRAMS = ["etcd", "kubelet", "kubectl", "helm", "containerd", "catatonit", "nft", "openssl"];

const NODES = ["node-1", "node-2", "node-3"];
const START_TIMEOUT_MS = 300_000;
const WATCH_TIMEOUT_S = 86_400;
const STORAGE_CLASS = "standard";
const SCHEDULED_JOB_PODS = "/api/v1/pods?labelSelector=job-name&fieldSelector=spec.nodeName!%3D";

/**
 * A real cluster of three nodes, `node-1` to `node-3`, in `zone-a` to `zone-c`. This process reaches the addresses of
 * its Services and pods, serves its DNS and provisions its volumes.
 */
export interface Kubernetes extends AsyncDisposable {
  /** Holds `kubeconfig`, the programs' logs, and `volumes/NAME` for each PersistentVolume. */
  readonly directory: string;
  /** The address at which pods reach this process. */
  readonly hostAddress: string;
  /** Runs a script in the repository, with `kubectl` and `helm` set to this cluster. Throws if it fails. */
  run(script: string): Promise<string>;
  /** Copies an image from Podman to all nodes. Nothing can be pulled, so `name` needs a tag other than `latest`. */
  loadImage(podmanTag: string, name: string): Promise<void>;
}

interface Claim {
  readonly metadata: { readonly name: string; readonly namespace: string; readonly uid: string };
  readonly spec: {
    readonly storageClassName?: string;
    readonly volumeName?: string;
    readonly accessModes: readonly string[];
    readonly resources: { readonly requests: unknown };
  };
}

/**
 * Starts Kubernetes in namespaces of its own: see kubernetes.sh.
 *
 * Without kubelets it costs little. The test then makes its own Node objects, and pods are scheduled but never run. A
 * job succeeds as soon as its pod has a node.
 */
export async function startKubernetes({ hasKubelets = true } = {}): Promise<Kubernetes> {
  await using stack = new AsyncDisposableStack();
  const net = await freeNetwork();
  // A directory in memory may be mounted with noexec.
  const directory = await Deno.makeTempDir({ dir: "/tmp", prefix: "pgraft-kubernetes-" });
  const env = { HOME: directory, KUBECONFIG: join(directory, "kubeconfig"), NO_PROXY: "*", no_proxy: "*" };

  const cluster = new Deno.Command("bash", {
    args: [join(import.meta.dirname ?? ".", "kubernetes.sh")],
    cwd: directory,
    env: { ...env, NET: net, NAME: `pgraft-k${net}`, NODES: String(hasKubelets ? NODES.length : 0) },
    stdin: "piped",
  }).spawn();
  let ended: Error | null = null;
  const exited = cluster.status.then(({ code }) => ended = new Error(`kubernetes.sh exited with ${code}`));
  stack.defer(async () => {
    await cluster.stdin.close();
    await exited;
  });
  const run = (script: string): Promise<string> => runTool(["bash", "-ec", script], { cwd: REPOSITORY_ROOT, env });
  const untilRuns = (what: string, script: string): Promise<string> =>
    until(() => run(script), { what, timeoutMs: START_TIMEOUT_MS, longestPauseMs: 1000, abortIf: () => ended });
  const create = (object: object): Promise<string> =>
    run(`kubectl create -f - <<'END'\n${JSON.stringify(object)}\nEND`);

  await untilRuns("the controllers run", "kubectl get serviceaccount/default configmap/kube-root-ca.crt");
  await create({
    apiVersion: "storage.k8s.io/v1",
    kind: "StorageClass",
    metadata: { name: STORAGE_CLASS, annotations: { "storageclass.kubernetes.io/is-default-class": "true" } },
    provisioner: "test/directories",
    allowVolumeExpansion: true,
  });

  stack.use(watch<Claim>(env, "/api/v1/persistentvolumeclaims", async (claim) => {
    if (claim.spec.storageClassName !== STORAGE_CLASS || claim.spec.volumeName !== undefined) return;
    const name = `pvc-${claim.metadata.uid}`;
    const path = join(directory, "volumes", name);
    // Like a disk that has just been formatted.
    await Deno.mkdir(path, { recursive: true, mode: 0o755 });
    await Deno.mkdir(join(path, "lost+found"), { mode: 0o700 });
    await create(volumeFor(claim, name, path));
  }));

  const services = stack.use(watch<Service>(env, "/api/v1/services"));
  const slices = stack.use(watch<EndpointSlice>(env, "/apis/discovery.k8s.io/v1/endpointslices"));
  const hostAddress = `${net}.0.2`;
  stack.use(await serveDns(hostAddress, (name) => addressesOf(name, services.all(), slices.all())));

  if (hasKubelets) await untilRuns("the nodes are ready", `kubectl wait --for=condition=Ready node ${NODES.join(" ")}`);
  else {
    stack.use(watch<Pick<Claim, "metadata">>(env, SCHEDULED_JOB_PODS, async ({ metadata }) => {
      await run(`kubectl -n ${metadata.namespace} patch pod ${metadata.name} --subresource=status \
        -p '{"status": {"phase": "Succeeded"}}'`);
    }));
  }

  const loadImage = async (podmanTag: string, name: string): Promise<void> => {
    const archive = join(directory, `${crypto.randomUUID()}.tar`);
    await podman("save", "--quiet", `--output=${archive}`, podmanTag);
    await Promise.all(
      NODES.map((node) =>
        run(`images() { ctr --address=${directory}/${node}/containerd.sock --namespace=k8s.io images "$@"; }
        imported=$(images import ${archive} | awk '$1 == "unpacking" { print $2 }')
        [[ $imported == ${fullName(name)} ]] || images tag --force "$imported" ${fullName(name)}`)
      ),
    );
    await Deno.remove(archive);
  };

  const owned = stack.move();
  return { directory, hostAddress, run, loadImage, [Symbol.asyncDispose]: () => owned.disposeAsync() };
}

/** Returns the first two octets of a /16 network to which this machine has no route. */
async function freeNetwork(): Promise<string> {
  const routes = await runTool(["ip", "-4", "route"]);
  const free = Array.from({ length: 50 }, (_, index) => `10.${150 + index}`).filter((net) =>
    !routes.includes(`${net}.`)
  );
  return free[randomInt(free.length)] ?? "";
}

/** An image's name as a kubelet completes it. */
function fullName(name: string): string {
  if (!name.includes("/")) return `docker.io/library/${name}`;
  return /^(localhost|[^/]*[.:][^/]*)\//.test(name) ? name : `docker.io/${name}`;
}

/** A `local` volume, since `fsGroup` does not apply to `hostPath`. Every node sees its directory. */
function volumeFor({ metadata, spec }: Claim, name: string, path: string): object {
  const anyNode = { matchExpressions: [{ key: "kubernetes.io/hostname", operator: "Exists" }] };
  return {
    apiVersion: "v1",
    kind: "PersistentVolume",
    metadata: { name },
    spec: {
      storageClassName: STORAGE_CLASS,
      accessModes: spec.accessModes,
      capacity: spec.resources.requests,
      claimRef: { name: metadata.name, namespace: metadata.namespace, uid: metadata.uid },
      local: { path },
      nodeAffinity: { required: { nodeSelectorTerms: [anyNode] } },
    },
  };
}

/** Follows the objects of one kind until disposal. */
function watch<T>(
  env: Record<string, string>,
  path: string,
  onAdded?: (object: T) => Promise<void>,
): AsyncDisposable & { all(): Iterable<T> } {
  const objects = new Map<string, T>();
  // Without a version the server would wait for a report of progress, which this etcd does not send.
  const query = `watch=true&resourceVersion=0&timeoutSeconds=${WATCH_TIMEOUT_S}`;
  const args = ["get", "--raw", `${path}${path.includes("?") ? "&" : "?"}${query}`];
  const child = new Deno.Command("kubectl", { args, env, stdin: "null", stdout: "piped" }).spawn();
  let isDisposed = false;
  // A rejection fails the test at once, which is better than a cluster without names or volumes.
  const following = (async () => {
    for await (const line of createInterface({ input: Readable.from(child.stdout) })) {
      if (isDisposed) continue;
      const { type, object }: { type: string; object: T & { metadata: { uid: string } } } = JSON.parse(line);
      if (type === "ERROR") throw new Error(`The watch of ${path} failed: ${line}`);
      if (type === "DELETED") objects.delete(object.metadata.uid);
      else objects.set(object.metadata.uid, object);
      if (type === "ADDED") await onAdded?.(object);
    }
    if (!isDisposed) throw new Error(`The watch of ${path} has ended`);
  })();
  return {
    all: () => objects.values(),
    [Symbol.asyncDispose]: async () => {
      isDisposed = true;
      await child[Symbol.asyncDispose]();
      await following;
    },
  };
}
