/**
 * Tests the Helm chart against a real API server and scheduler. The machines are fake: pods are scheduled, but never
 * run. A "server" is a pod of the chart's StatefulSet, of which there are three by default. The release is always
 * called `db`. `docBlock()` returns a code block of the documentation, with its example values replaced.
 *
 * Each scenario has its own namespace and machines. Its steps run in order, and build on each other.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch, assertRejects, assertStringIncludes } from "@std/assert";
import { containerTest } from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { until } from "../kits/nodes/mod.ts";
import { step } from "../kits/steps.ts";
import { type Kubernetes, KUBERNETES_PROGRAMS, startKubernetes } from "./kubernetes.ts";

const TIMEOUT_MS = 120_000;
const POLLING = { timeoutMs: TIMEOUT_MS, longestPauseMs: 1000 };
/** kubectl's selector for the servers. */
const SERVERS = "-l app.kubernetes.io/component=node";
/** Stands for the zone of a server that a topology spread constraint keeps pending. */
const PENDING = "pending";

interface Pod {
  readonly metadata: { readonly name: string; readonly labels: Record<string, string>; readonly annotations?: unknown };
  readonly spec: { readonly nodeName?: string; readonly priorityClassName?: string };
  readonly status: { readonly conditions?: readonly { readonly message?: string }[] };
}

/** Returns the zone of a pod's machine, or why it has none. */
function zoneOf({ spec, status }: Pod): string {
  if (spec.nodeName) return /([a-z])\d$/.exec(spec.nodeName)?.[1] ?? spec.nodeName;
  return status.conditions?.[0]?.message?.includes("topology spread") ? PENDING : "unscheduled";
}

/** A namespace with its own `values.yaml`. Its pods go only to its own machines, which are all tainted. */
class Namespace {
  constructor(readonly kube: Kubernetes, readonly name: string) {}

  static async create(kube: Kubernetes, name: string, machines: readonly string[]): Promise<Namespace> {
    const namespace = new Namespace(kube, name);
    await kube.run(`ln -sfn "$PWD/deploy" ~/deploy; kubectl create namespace ${name}; rm -f ~/values.yaml`);
    await namespace.addValues(`nodeSelector: { pool: ${name} }\ntolerations: [{ key: database, operator: Exists }]`);
    await namespace.addMachines(machines);
    return namespace;
  }

  /** Runs a script whose kubectl and helm use this namespace. */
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

  /** A machine's name is its zone and a number, as in `a1`. */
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

  /** Waits until the servers are in these zones, in any order. */
  async untilServersAreIn(zones: readonly string[]): Promise<void> {
    await until(async () => {
      const pods = await this.pods(SERVERS);
      const pending = pods.filter(({ spec }) => !spec.nodeName).map(({ status }) => status);
      assertEquals(pods.map(zoneOf).toSorted(), zones.toSorted(), `pending: ${JSON.stringify(pending)}`);
      return true;
    }, { what: `the servers are in ${zones}`, ...POLLING });
  }

  /** Asserts that a Helm command fails with `message`, and leaves `object` unchanged. */
  async assertRefused(
    helm: () => Promise<string>,
    { object, message }: { object: string; message: string },
  ): Promise<void> {
    const readObject = `kubectl get ${object} -o 'jsonpath={.metadata.uid} {.data}'`;
    const before = await this.run(readObject);
    await assertRejects(helm, Error, message);
    assertEquals(await this.run(readObject), before);
  }
}

function createSecret(name: string): string {
  return `kubectl create secret generic ${name} --from-literal=password=theirs`;
}

/** Returns the command that gives a Secret the labels by which a release knows its own. */
function labelSecret(name: string, { release }: { release: string }): string {
  return `kubectl label secret ${name} app.kubernetes.io/{name=pgraft,instance=${release},component=secret} --overwrite`;
}

function createClaim(name: string): string {
  return `echo '---\n{ apiVersion: v1, kind: PersistentVolumeClaim, metadata: { name: ${name} }, spec: { storageClassName: "",
      accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } } }' | kubectl create -f -`;
}

/** Somebody else's objects under names that the chart needs, and a part of the chart's complaint. */
const FOREIGN_OBJECTS = [
  { object: "secret/db-tls", create: createSecret("db-tls"), message: "tls.secretName" },
  {
    object: "secret/db-app",
    create: `${createSecret("db-app")}; ${labelSecret("db-app", { release: "other" })}`,
    message: "users.app.passwordSecret",
  },
  { object: "secret/db-cluster", create: createSecret("db-cluster"), message: "has no key" },
  { object: "job/db-apply", create: "kubectl create job db-apply --image=theirs", message: "The Job db-apply exists" },
  {
    object: "job/db-shrink",
    create: "kubectl create job db-shrink --image=theirs",
    message: "The Job db-shrink exists",
  },
  { object: "pvc/data-db-0", create: createClaim("data-db-0"), message: "Claim data-db-0 exists" },
  { object: "pvc/wal-db-2", create: createClaim("wal-db-2"), message: "Claim wal-db-2 exists" },
];

async function testForeignObjects(t: Deno.TestContext, kube: Kubernetes): Promise<void> {
  // A machine's name is its zone and a number, so this is one machine in zone a.
  const namespace = await Namespace.create(kube, "names", ["a1"]);
  const installWithWalVolumes = (): Promise<string> => namespace.helm("install", "--set storage.wal.size=1Gi");
  const upgradeToGeneratedTls = (): Promise<string> => namespace.helm("upgrade", "--set tls.secretName=");

  for (const { object, create, message } of FOREIGN_OBJECTS) {
    await step(t, `an installation does not take over ${object}`, async () => {
      await namespace.run(create);

      await namespace.assertRefused(installWithWalVolumes, { object, message });

      await namespace.run(`kubectl delete ${object}`);
    });
  }

  await step(t, "the refused installations have left no Secret", async () => {
    assertEquals(await namespace.run("kubectl get secrets -o name"), "");
  });

  // This installation only reads db-tls, and has no use for db-shop yet.
  await namespace.run(`${createSecret("db-tls")}; ${createSecret("db-shop")}`);
  await namespace.addValues("tls: { secretName: db-tls }");
  await namespace.helm("install");

  await step(t, "an upgrade does not overwrite a TLS Secret with a generated one", async () => {
    await namespace.assertRefused(upgradeToGeneratedTls, { object: "secret/db-tls", message: "tls.secretName" });
  });

  await step(t, "an upgrade does not take over the Secret that a new user needs", async () => {
    await namespace.addValues("users: { shop: { database: app } }");

    const upgrade = (): Promise<string> => namespace.helm("upgrade");

    await namespace.assertRefused(upgrade, { object: "secret/db-shop", message: "users.shop.passwordSecret" });
  });

  await step(t, "the release's labels hand a Secret over to the chart, with its password", async () => {
    await namespace.run(labelSecret("db-shop", { release: "db" }));

    await namespace.helm("upgrade");

    const uri = await namespace.run("kubectl get secret db-shop -o 'jsonpath={.data.uri}' | base64 -d");
    // `createSecret()` has set the password "theirs".
    assertStringIncludes(uri, ":theirs@");
  });

  await step(t, "an installation accepts what helm uninstall has left", async () => {
    // This is `helm uninstall db`.
    await namespace.run(docBlock("docs/start/kubernetes.md#uninstall"));

    await namespace.helm("install");
  });

  await step(t, "an upgrade does not take over a Secret of cert-manager, even with the release's labels", async () => {
    await namespace.run(labelSecret("db-tls", { release: "db" }));
    await namespace.run("kubectl annotate secret db-tls cert-manager.io/certificate-name=web");

    await namespace.assertRefused(upgradeToGeneratedTls, {
      object: "secret/db-tls",
      message: "belongs to the Certificate web",
    });
  });
}

/** These keep all pods out of zone d, and the servers on different machines. */
const SCHEDULING_VALUES = `pgbouncer: { enabled: true }
priorityClassName: high
podLabels: { team: shop }
podAnnotations: { note: kept }
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{ matchExpressions: [{ key: topology.kubernetes.io/zone, operator: NotIn, values: [d] }] }]
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { app.kubernetes.io/component: node } } }`;

async function testSchedulingValues(t: Deno.TestContext, kube: Kubernetes): Promise<void> {
  const namespace = await Namespace.create(kube, "tainted", ["a1", "b1", "c1", "d1"]);
  await namespace.run("kubectl create priorityclass high --value=1000");
  await namespace.addValues(SCHEDULING_VALUES);
  await namespace.helm("install");
  await namespace.untilServersAreIn(["a", "b", "c"]);
  // The installation has run the job db-apply, and an upgrade adds db-shrink.
  await namespace.helm("upgrade");
  await namespace.run(`kubectl wait --for=condition=PodScheduled pods --all --timeout=${TIMEOUT_MS}ms`);
  const pods = await namespace.pods();

  await t.step("three servers, two routers, two poolers and two jobs are scheduled", () => {
    // These are the chart's default numbers of replicas.
    assertEquals(pods.length, 3 + 2 + 2 + 2);
  });

  await t.step("every pod follows the node affinity", () => {
    // SCHEDULING_VALUES exclude zone d. A machine's full name begins with the namespace.
    for (const { metadata, spec } of pods) assertMatch(spec.nodeName ?? "", /^tainted-[abc]/, metadata.name);
  });

  await t.step("every pod has the priority class, the labels and the annotations", () => {
    for (const { metadata, spec } of pods) {
      assertEquals(spec.priorityClassName, "high", metadata.name);
      assertEquals(metadata.labels.team, "shop", metadata.name);
      assertEquals(metadata.annotations, { note: "kept" }, metadata.name);
    }
  });
}

/** By default the chart requires a machine for each server. Each zone has one here, so a zone names a machine. */
async function testSpreadOverMachines(t: Deno.TestContext, kube: Kubernetes): Promise<void> {
  const namespace = await Namespace.create(kube, "machines", ["a1", "b1"]);

  await step(t, "a server stays pending rather than share a machine", async () => {
    await namespace.helm("install");

    await namespace.untilServersAreIn(["a", "b", PENDING]);
  });

  await step(t, "the pending server goes to a new machine", async () => {
    await namespace.addMachines(["c1"]);

    await namespace.untilServersAreIn(["a", "b", "c"]);
  });

  await step(t, "the server of a drained machine stays pending", async () => {
    await namespace.run(
      "kubectl cordon machines-c1; kubectl delete pod --force --field-selector spec.nodeName=machines-c1",
    );

    await namespace.untilServersAreIn(["a", "b", PENDING]);
  });

  await step(t, "servers share the last machine if the spread is only preferred", async () => {
    await namespace.helm("upgrade", "--set spread.machines=prefer");

    await namespace.run(`kubectl cordon machines-b1; kubectl delete pod --force ${SERVERS}`);

    await namespace.untilServersAreIn(["a", "a", "a"]);
  });
}

async function testSpreadOverZones(t: Deno.TestContext, kube: Kubernetes): Promise<void> {
  const namespace = await Namespace.create(kube, "zones", ["a1", "a2", "a3", "b1", "b2", "b3"]);

  await step(t, "a fifth server stays pending rather than give one zone a quorum", async () => {
    // Machines are free, but a third server in one zone would be a majority of five.
    await namespace.helm("install", "--set spread.zones=require,replicas=5");

    await namespace.untilServersAreIn(["a", "a", "b", "b", PENDING]);
  });

  await step(t, "a deleted server's place is filled again, although a third zone is still missing", async () => {
    const servers = await namespace.pods(SERVERS);
    const machine = servers.find(({ spec }) => spec.nodeName)?.spec.nodeName;

    await namespace.run(`kubectl delete pod --force ${SERVERS} --field-selector spec.nodeName=${machine}`);

    await namespace.untilServersAreIn(["a", "a", "b", "b", PENDING]);
  });

  await step(t, "the pending server goes to a new zone", async () => {
    await namespace.addMachines(["c1"]);

    await namespace.untilServersAreIn(["a", "a", "b", "b", "c"]);
  });
}

/** Each server begins with a data volume of 10Gi and a WAL volume of 1Gi, which grow to 20Gi and 2Gi. */
async function testGrowingVolumes(t: Deno.TestContext, kube: Kubernetes): Promise<void> {
  const namespace = await Namespace.create(kube, "volumes", ["a1", "b1", "c1"]);
  await namespace.addValues("storage: { wal: { size: 1024Mi } }");
  await namespace.helm("install");
  await namespace.untilServersAreIn(["a", "b", "c"]);
  const listServerIds = `kubectl get pods ${SERVERS} -o custom-columns=:.metadata.uid,:.metadata.deletionTimestamp`;
  const originalServerIds = await namespace.run(listServerIds);

  await step(t, "an upgrade refuses to change the claim templates, which are immutable", async () => {
    for (const value of ["size=20Gi", "wal.size=2Gi", "storageClass=fast"]) {
      await assertRejects(() => namespace.helm("upgrade", `--set storage.${value}`), Error, "Grow the volumes");
    }
  });

  await step(t, "an upgrade refuses to remove the WAL volumes", async () => {
    await assertRejects(() => namespace.helm("upgrade", "--set storage.wal.size="), Error, "set storage.wal.size back");
  });

  await step(t, "an upgrade points out claims that have outgrown their template", async () => {
    // This patches the data claims to 20Gi.
    await namespace.run(docBlock("docs/start/kubernetes.md#grow-claims"));

    const notes = await namespace.helm("upgrade");

    assertStringIncludes(notes, "data-db-2 has 20Gi, but a new one would get 10Gi");
  });

  await step(t, "recreating the StatefulSet brings the templates up to date", async () => {
    await namespace.run(docBlock("docs/start/kubernetes.md#grow-claims", { "/data-": "/wal-", "20Gi": "2Gi" }));
    // This block is the YAML for `storage.size: 20Gi`.
    await namespace.addValues(`${docBlock("docs/start/kubernetes.md#size")}  wal: { size: 2Gi }`);

    // This deletes the StatefulSet without its pods, and upgrades the release.
    const notes = await namespace.run(docBlock("docs/start/kubernetes.md#grow-statefulset"));

    assertNotMatch(notes, /The claim/);
  });

  await step(t, "no server has been restarted", async () => {
    await namespace.run(
      `kubectl wait statefulset/db --for='jsonpath={.status.updatedReplicas}=3' --timeout=${TIMEOUT_MS}ms`,
    );

    assertEquals(await namespace.run(listServerIds), originalServerIds);
  });

  await step(t, "a server's lost volumes are recreated at the new sizes", async () => {
    const lostIds = await namespace.run("kubectl get pvc data-db-1 wal-db-1 -o 'jsonpath={.items[*].metadata.uid}'");

    // This deletes db-1 and its claims. It needs --force here, because no kubelet confirms that the pod has stopped.
    await namespace.run(
      docBlock("docs/runbooks/replace-node.md#lost-volume", { "pod/db-1": "pvc/wal-db-1 pod/db-1 --force" }),
    );

    await until(async () => {
      const claimIds = await namespace.run("kubectl get pvc -o 'jsonpath={.items[*].metadata.uid}'");
      return lostIds.split(" ").every((id) => !claimIds.includes(id)) || null;
    }, { what: "the old claims are deleted", ...POLLING });
    const listSizes = "kubectl get pvc --no-headers -o custom-columns=:.spec.resources.requests.storage | xargs";
    // The three data claims, and then the three WAL claims.
    await until(async () => await namespace.run(listSizes) === "20Gi 20Gi 20Gi 2Gi 2Gi 2Gi" || null, {
      what: "the new claims have the new sizes",
      ...POLLING,
    });
  });

  await step(t, "Kubernetes forbids a rollback to the first revision, which has the old sizes", async () => {
    await assertRejects(() => namespace.run("helm rollback db 1"), Error, "Forbidden");
  });

  await step(t, "an upgrade works after that failed rollback", async () => {
    await namespace.helm("upgrade");
  });
}

containerTest("the Helm chart, with Kubernetes' API server and scheduler", KUBERNETES_PROGRAMS, async (t) => {
  await using kube = await startKubernetes({ hasKubelets: false });

  await t.step("objects that it does not own", (t) => testForeignObjects(t, kube));
  await t.step("scheduling values", (t) => testSchedulingValues(t, kube));
  await t.step("the spread over machines", (t) => testSpreadOverMachines(t, kube));
  await t.step("a required spread over zones", (t) => testSpreadOverZones(t, kube));
  await t.step("growing volumes", (t) => testGrowingVolumes(t, kube));
});
