import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { containerTest } from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { until } from "../kits/nodes/mod.ts";
import { type Kubernetes, KUBERNETES_PROGRAMS, startKubernetes } from "./kubernetes.ts";

const TIMEOUT_MS = 120_000;
const SERVERS = "-l app.kubernetes.io/component=node";
const SIZES = "kubectl get pvc --no-headers -o custom-columns=:.spec.resources.requests.storage | xargs";

interface Pod {
  readonly metadata: { readonly name: string; readonly labels: Record<string, string>; readonly annotations?: unknown };
  readonly spec: { readonly nodeName?: string; readonly priorityClassName?: string };
  readonly status: { readonly conditions?: readonly { readonly message?: string }[] };
}

/** A namespace with the guide's `values.yaml`. Its pods go only to its own machines, which are all tainted. */
class Namespace {
  constructor(readonly kube: Kubernetes, readonly name: string) {}

  static async create(kube: Kubernetes, name: string, machines: readonly string[]): Promise<Namespace> {
    const namespace = new Namespace(kube, name);
    await kube.run(`ln -sfn "$PWD/deploy" ~/deploy; kubectl create namespace ${name}; rm -f ~/values.yaml`);
    await namespace.addValues(`nodeSelector: { pool: ${name} }\ntolerations: [{ key: database, operator: Exists }]`);
    await namespace.addMachines(machines);
    return namespace;
  }

  run(script: string): Promise<string> {
    return this.kube.run(`cd; export HELM_NAMESPACE=${this.name}
      kubectl() { command kubectl -n ${this.name} "$@"; }
      ${script}`);
  }

  async addValues(yaml: string): Promise<void> {
    await this.run(`cat >> values.yaml <<'END'\n${yaml}\nEND`);
  }

  helm(verb: "install" | "upgrade", flags = ""): Promise<string> {
    return this.run(`helm ${verb} db deploy/chart -f values.yaml --timeout ${TIMEOUT_MS}ms ${flags}`);
  }

  /** The first letter of a machine's name is its zone. */
  async addMachines(machines: readonly string[]): Promise<void> {
    const items = machines.map((machine) => {
      const name = `${this.name}-${machine}`;
      const labels = { pool: this.name, "kubernetes.io/hostname": name, "topology.kubernetes.io/zone": machine[0] };
      return {
        apiVersion: "v1",
        kind: "Node",
        metadata: { name, labels },
        spec: { taints: [{ key: "database", effect: "NoSchedule" }] },
        status: {
          capacity: { cpu: "64", memory: "64Gi", pods: "99" },
          conditions: [{ type: "Ready", status: "True" }],
        },
      };
    });
    await this.run(`kubectl create -f - <<'END'\n${JSON.stringify({ apiVersion: "v1", kind: "List", items })}\nEND`);
  }

  async pods(selector = ""): Promise<Pod[]> {
    return JSON.parse(await this.run(`kubectl get pods ${selector} -o json`)).items;
  }

  /** Waits until the servers are in these zones, in any order. A "-" is one that the spread keeps pending. */
  async untilPlaced(expected: string): Promise<void> {
    const zoneOf = ({ spec, status }: Pod): string =>
      spec.nodeName?.at(-2) ?? (status.conditions?.[0]?.message?.includes("topology spread") ? "-" : "?");
    await until(async () => {
      const pods = await this.pods(SERVERS);
      const pending = pods.filter(({ spec }) => !spec.nodeName).map(({ status }) => status);
      assertEquals(pods.map(zoneOf).sort().join(""), expected, `pending: ${JSON.stringify(pending)}`);
      return true;
    }, { what: `the servers are in ${expected}`, timeoutMs: TIMEOUT_MS, longestPauseMs: 1000 });
  }
}

async function refuseTakenNames(kube: Kubernetes): Promise<void> {
  const space = await Namespace.create(kube, "names", ["a1"]);
  const secret = (name: string): string => `kubectl create secret generic ${name} --from-literal=password=theirs`;
  const label = (name: string, release: string): string =>
    `kubectl label secret ${name} app.kubernetes.io/{name=pgraft,instance=${release},component=secret} --overwrite`;
  const claim = (name: string): string =>
    `echo '---\n{ apiVersion: v1, kind: PersistentVolumeClaim, metadata: { name: ${name} }, spec: { storageClassName: "",
      accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } } }' | kubectl create -f -`;
  const refuses = async (verb: "install" | "upgrade", object: string, sentence: string, flags = ""): Promise<void> => {
    const version = `kubectl get ${object} -o 'jsonpath={.metadata.uid} {.data}'`;
    const before = await space.run(version);
    await assertRejects(() => space.helm(verb, flags), Error, sentence);
    assertEquals(await space.run(version), before);
  };
  for (
    const [object, create, sentence] of [
      ["secret/db-tls", secret("db-tls"), "tls.secretName"],
      ["secret/db-app", `${secret("db-app")}; ${label("db-app", "other")}`, "users.app.passwordSecret"],
      ["secret/db-cluster", secret("db-cluster"), "has no key"],
      ["job/db-apply", "kubectl create job db-apply --image=theirs", "The Job db-apply exists"],
      ["job/db-shrink", "kubectl create job db-shrink --image=theirs", "The Job db-shrink exists"],
      ["pvc/data-db-0", claim("data-db-0"), "Claim data-db-0 exists"],
      ["pvc/wal-db-2", claim("wal-db-2"), "Claim wal-db-2 exists"],
    ] as const
  ) {
    await space.run(create);
    await refuses("install", object, sentence, "--set storage.wal.size=1Gi");
    await space.run(`kubectl delete ${object}`);
  }
  assertEquals(await space.run("kubectl get secrets -o name"), "");

  await space.run(`${secret("db-tls")}; ${secret("db-shop")}`);
  await space.addValues("tls: { secretName: db-tls }");
  await space.helm("install");
  await refuses("upgrade", "secret/db-tls", "tls.secretName", "--set tls.secretName=");
  await space.addValues("users: { shop: { database: app } }");
  await refuses("upgrade", "secret/db-shop", "users.shop.passwordSecret");

  await space.run(label("db-shop", "db"));
  await space.helm("upgrade");
  assertStringIncludes(await space.run("kubectl get secret db-shop -o 'jsonpath={.data.uri}' | base64 -d"), ":theirs@");
  await space.run(docBlock("docs/start/kubernetes.md#uninstall"));
  await space.helm("install");

  await space.run(`${label("db-tls", "db")}; kubectl annotate secret db-tls cert-manager.io/certificate-name=web`);
  await refuses("upgrade", "secret/db-tls", "belongs to the Certificate web", "--set tls.secretName=");
}

async function scheduleAllPods(kube: Kubernetes): Promise<void> {
  const space = await Namespace.create(kube, "tainted", ["a1", "b1", "c1", "d1"]);
  await space.run("kubectl create priorityclass high --value=1000");
  await space.addValues(`pgbouncer: { enabled: true }
priorityClassName: high
podLabels: { team: shop }
podAnnotations: { note: kept }
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{ matchExpressions: [{ key: topology.kubernetes.io/zone, operator: NotIn, values: [d] }] }]
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { app.kubernetes.io/component: node } } }`);
  await space.helm("install");
  await space.untilPlaced("abc");
  await space.helm("upgrade");
  await space.run(`kubectl wait --for=condition=PodScheduled pods --all --timeout=${TIMEOUT_MS}ms`);
  const pods = await space.pods();
  assertEquals(pods.length, 3 + 2 + 2 + 2);
  for (const { metadata, spec } of pods) {
    assertEquals(
      [/^tainted-[abc]/.test(spec.nodeName ?? ""), spec.priorityClassName, metadata.labels.team, metadata.annotations],
      [true, "high", "shop", { note: "kept" }],
      metadata.name,
    );
  }
}

async function spreadOverMachines(kube: Kubernetes): Promise<void> {
  const space = await Namespace.create(kube, "machines", ["a1", "b1"]);
  await space.helm("install");
  await space.untilPlaced("-ab");
  await space.addMachines(["c1"]);
  await space.untilPlaced("abc");
  await space.run(`kubectl cordon machines-c1; kubectl delete pod --force --field-selector spec.nodeName=machines-c1`);
  await space.untilPlaced("-ab");
  await space.helm("upgrade", "--set spread.machines=prefer");
  await space.run(`kubectl cordon machines-b1; kubectl delete pod --force ${SERVERS}`);
  await space.untilPlaced("aaa");
}

async function spreadOverZones(kube: Kubernetes): Promise<void> {
  const space = await Namespace.create(kube, "zones", ["a1", "a2", "a3", "b1", "b2", "b3"]);
  await space.helm("install", "--set spread.zones=require,replicas=5");
  await space.untilPlaced("-aabb");
  // A server comes back to its zone, although another zone has none.
  const machine = (await space.pods(SERVERS)).find(({ spec }) => spec.nodeName)?.spec.nodeName;
  await space.run(`kubectl delete pod --force ${SERVERS} --field-selector spec.nodeName=${machine}`);
  await space.untilPlaced("-aabb");
  await space.addMachines(["c1"]);
  await space.untilPlaced("aabbc");
}

async function growVolumes(kube: Kubernetes): Promise<void> {
  const space = await Namespace.create(kube, "volumes", ["a1", "b1", "c1"]);
  await space.addValues("storage: { wal: { size: 1024Mi } }");
  await space.helm("install");
  await space.untilPlaced("abc");
  const identities = `kubectl get pods ${SERVERS} -o custom-columns=:.metadata.uid,:.metadata.deletionTimestamp`;
  const before = await space.run(identities);
  for (const value of ["size=20Gi", "wal.size=2Gi", "storageClass=fast"]) {
    await assertRejects(() => space.helm("upgrade", `--set storage.${value}`), Error, "Grow the volumes");
  }
  await assertRejects(() => space.helm("upgrade", "--set storage.wal.size="), Error, "set storage.wal.size back");

  await space.run(docBlock("docs/start/kubernetes.md#grow-claims"));
  assertStringIncludes(await space.helm("upgrade"), "data-db-2 has 20Gi, but a new one would get 10Gi");
  await space.run(docBlock("docs/start/kubernetes.md#grow-claims", { "/data-": "/wal-", "20Gi": "2Gi" }));
  await space.addValues(`${docBlock("docs/start/kubernetes.md#size")}  wal: { size: 2Gi }`);
  assertEquals((await space.run(docBlock("docs/start/kubernetes.md#grow-statefulset"))).match(/The claim.*/), null);
  await space.run(`kubectl wait statefulset/db --for='jsonpath={.status.updatedReplicas}=3' --timeout=${TIMEOUT_MS}ms`);
  assertEquals(await space.run(identities), before);

  const oldClaims = await space.run("kubectl get pvc data-db-1 wal-db-1 -o 'jsonpath={.items[*].metadata.uid}'");
  // No kubelet confirms that the pod has stopped.
  await space.run(
    docBlock("docs/runbooks/replace-node.md#lost-volume", { "pod/db-1": "pvc/wal-db-1 pod/db-1 --force" }),
  );
  await until(async () => {
    const claims = await space.run("kubectl get pvc -o 'jsonpath={.items[*].metadata.uid}'");
    return oldClaims.split(" ").every((uid) => !claims.includes(uid)) || null;
  }, { what: "the old claims are deleted", timeoutMs: TIMEOUT_MS, longestPauseMs: 1000 });
  await until(async () => await space.run(SIZES) === "20Gi 20Gi 20Gi 2Gi 2Gi 2Gi" || null, {
    what: "the new claims have the new sizes",
    timeoutMs: TIMEOUT_MS,
    longestPauseMs: 1000,
  });
  await assertRejects(() => space.run("helm rollback db 1"), Error, "Forbidden");
  await space.helm("upgrade");
}

containerTest("the chart, with Kubernetes' API server and scheduler", KUBERNETES_PROGRAMS, async (t) => {
  await using kube = await startKubernetes({ hasKubelets: false });
  await t.step("it takes no Secret, job or claim that is not its own", () => refuseTakenNames(kube));
  await t.step("routers, the pool and jobs follow the scheduling values too", () => scheduleAllPods(kube));
  await t.step("no two servers share a machine, also while one is drained", () => spreadOverMachines(kube));
  await t.step("no zone gets half of the servers, if that is required", () => spreadOverZones(kube));
  await t.step("volumes grow without a restart, and a lost one comes back large", () => growVolumes(kube));
});
