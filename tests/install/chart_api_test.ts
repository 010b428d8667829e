/**
 * Tests the Helm chart against a real API server and scheduler. The machines are fake: pods are scheduled, but never
 * run.
 *
 * @module
 */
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

  /** Waits until the servers are in these zones: one sorted letter each, or "-" if the spread keeps one pending. */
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
  const namespace = await Namespace.create(kube, "names", ["a1"]);
  const secret = (name: string): string => `kubectl create secret generic ${name} --from-literal=password=theirs`;
  const label = (name: string, release: string): string =>
    `kubectl label secret ${name} app.kubernetes.io/{name=pgraft,instance=${release},component=secret} --overwrite`;
  const claim = (name: string): string =>
    `echo '---\n{ apiVersion: v1, kind: PersistentVolumeClaim, metadata: { name: ${name} }, spec: { storageClassName: "",
      accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } } }' | kubectl create -f -`;

  /** Asserts that Helm fails with `message`, and leaves the object unchanged. */
  const refuses = async (verb: "install" | "upgrade", object: string, message: string, flags = ""): Promise<void> => {
    const version = `kubectl get ${object} -o 'jsonpath={.metadata.uid} {.data}'`;
    const before = await namespace.run(version);
    await assertRejects(() => namespace.helm(verb, flags), Error, message);
    assertEquals(await namespace.run(version), before);
  };

  for (
    const [object, create, message] of [
      ["secret/db-tls", secret("db-tls"), "tls.secretName"],
      ["secret/db-app", `${secret("db-app")}; ${label("db-app", "other")}`, "users.app.passwordSecret"],
      ["secret/db-cluster", secret("db-cluster"), "has no key"],
      ["job/db-apply", "kubectl create job db-apply --image=theirs", "The Job db-apply exists"],
      ["job/db-shrink", "kubectl create job db-shrink --image=theirs", "The Job db-shrink exists"],
      ["pvc/data-db-0", claim("data-db-0"), "Claim data-db-0 exists"],
      ["pvc/wal-db-2", claim("wal-db-2"), "Claim wal-db-2 exists"],
    ] as const
  ) {
    await namespace.run(create);
    await refuses("install", object, message, "--set storage.wal.size=1Gi");
    await namespace.run(`kubectl delete ${object}`);
  }
  assertEquals(await namespace.run("kubectl get secrets -o name"), "");

  // An upgrade checks the names that it newly needs.
  await namespace.run(`${secret("db-tls")}; ${secret("db-shop")}`);
  await namespace.addValues("tls: { secretName: db-tls }");
  await namespace.helm("install");
  await refuses("upgrade", "secret/db-tls", "tls.secretName", "--set tls.secretName=");
  await namespace.addValues("users: { shop: { database: app } }");
  await refuses("upgrade", "secret/db-shop", "users.shop.passwordSecret");

  // The release's labels hand a Secret over to the chart, with its password.
  await namespace.run(label("db-shop", "db"));
  await namespace.helm("upgrade");
  assertStringIncludes(
    await namespace.run("kubectl get secret db-shop -o 'jsonpath={.data.uri}' | base64 -d"),
    ":theirs@",
  );
  await namespace.run(docBlock("docs/start/kubernetes.md#uninstall"));
  await namespace.helm("install");

  await namespace.run(`${label("db-tls", "db")}; kubectl annotate secret db-tls cert-manager.io/certificate-name=web`);
  await refuses("upgrade", "secret/db-tls", "belongs to the Certificate web", "--set tls.secretName=");
}

async function scheduleAllPods(kube: Kubernetes): Promise<void> {
  const namespace = await Namespace.create(kube, "tainted", ["a1", "b1", "c1", "d1"]);
  await namespace.run("kubectl create priorityclass high --value=1000");
  await namespace.addValues(`pgbouncer: { enabled: true }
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

  await namespace.helm("install");
  await namespace.untilPlaced("abc");
  await namespace.helm("upgrade");
  await namespace.run(`kubectl wait --for=condition=PodScheduled pods --all --timeout=${TIMEOUT_MS}ms`);

  const pods = await namespace.pods();
  // Three servers, and two each of routers, poolers and jobs.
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
  const namespace = await Namespace.create(kube, "machines", ["a1", "b1"]);
  await namespace.helm("install");
  await namespace.untilPlaced("-ab");

  await namespace.addMachines(["c1"]);
  await namespace.untilPlaced("abc");

  // A drained server stays pending, unless the spread is only preferred.
  await namespace.run(
    `kubectl cordon machines-c1; kubectl delete pod --force --field-selector spec.nodeName=machines-c1`,
  );
  await namespace.untilPlaced("-ab");
  await namespace.helm("upgrade", "--set spread.machines=prefer");
  await namespace.run(`kubectl cordon machines-b1; kubectl delete pod --force ${SERVERS}`);
  await namespace.untilPlaced("aaa");
}

async function spreadOverZones(kube: Kubernetes): Promise<void> {
  const namespace = await Namespace.create(kube, "zones", ["a1", "a2", "a3", "b1", "b2", "b3"]);
  await namespace.helm("install", "--set spread.zones=require,replicas=5");
  await namespace.untilPlaced("-aabb");

  // A server comes back to its zone, although another zone has none.
  const machine = (await namespace.pods(SERVERS)).find(({ spec }) => spec.nodeName)?.spec.nodeName;
  await namespace.run(`kubectl delete pod --force ${SERVERS} --field-selector spec.nodeName=${machine}`);
  await namespace.untilPlaced("-aabb");

  await namespace.addMachines(["c1"]);
  await namespace.untilPlaced("aabbc");
}

async function growVolumes(kube: Kubernetes): Promise<void> {
  const namespace = await Namespace.create(kube, "volumes", ["a1", "b1", "c1"]);
  await namespace.addValues("storage: { wal: { size: 1024Mi } }");
  await namespace.helm("install");
  await namespace.untilPlaced("abc");
  const identities = `kubectl get pods ${SERVERS} -o custom-columns=:.metadata.uid,:.metadata.deletionTimestamp`;
  const before = await namespace.run(identities);

  // The claim templates are immutable, so the chart refuses changes to them.
  for (const value of ["size=20Gi", "wal.size=2Gi", "storageClass=fast"]) {
    await assertRejects(() => namespace.helm("upgrade", `--set storage.${value}`), Error, "Grow the volumes");
  }
  await assertRejects(() => namespace.helm("upgrade", "--set storage.wal.size="), Error, "set storage.wal.size back");

  await namespace.run(docBlock("docs/start/kubernetes.md#grow-claims"));
  assertStringIncludes(await namespace.helm("upgrade"), "data-db-2 has 20Gi, but a new one would get 10Gi");
  await namespace.run(docBlock("docs/start/kubernetes.md#grow-claims", { "/data-": "/wal-", "20Gi": "2Gi" }));
  await namespace.addValues(`${docBlock("docs/start/kubernetes.md#size")}  wal: { size: 2Gi }`);
  assertEquals((await namespace.run(docBlock("docs/start/kubernetes.md#grow-statefulset"))).match(/The claim.*/), null);
  await namespace.run(
    `kubectl wait statefulset/db --for='jsonpath={.status.updatedReplicas}=3' --timeout=${TIMEOUT_MS}ms`,
  );
  assertEquals(await namespace.run(identities), before);

  // A lost volume is recreated with the new size.
  const oldClaims = await namespace.run("kubectl get pvc data-db-1 wal-db-1 -o 'jsonpath={.items[*].metadata.uid}'");
  // No kubelet confirms that the pod has stopped.
  await namespace.run(
    docBlock("docs/runbooks/replace-node.md#lost-volume", { "pod/db-1": "pvc/wal-db-1 pod/db-1 --force" }),
  );
  await until(async () => {
    const claims = await namespace.run("kubectl get pvc -o 'jsonpath={.items[*].metadata.uid}'");
    return oldClaims.split(" ").every((uid) => !claims.includes(uid)) || null;
  }, { what: "the old claims are deleted", timeoutMs: TIMEOUT_MS, longestPauseMs: 1000 });
  await until(async () => await namespace.run(SIZES) === "20Gi 20Gi 20Gi 2Gi 2Gi 2Gi" || null, {
    what: "the new claims have the new sizes",
    timeoutMs: TIMEOUT_MS,
    longestPauseMs: 1000,
  });

  await assertRejects(() => namespace.run("helm rollback db 1"), Error, "Forbidden");
  await namespace.helm("upgrade");
}

containerTest("the Helm chart, with Kubernetes' API server and scheduler", KUBERNETES_PROGRAMS, async (t) => {
  await using kube = await startKubernetes({ hasKubelets: false });
  await t.step("takes over no Secret, job or claim that it does not own", () => refuseTakenNames(kube));
  await t.step("applies the scheduling values to routers, poolers and jobs too", () => scheduleAllPods(kube));
  await t.step("never puts two servers on one machine, even while one is drained", () => spreadOverMachines(kube));
  await t.step("puts fewer than half of the servers in each zone, if required", () => spreadOverZones(kube));
  await t.step("grows volumes without a restart, and recreates a lost one at the new size", () => growVolumes(kube));
});
