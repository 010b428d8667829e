/**
 * Follows docs/start/kubernetes.md on a real Kubernetes cluster, while an application pod keeps writing.
 *
 * The Helm release `db` has the pods db-0 to db-2, on the machines node-1 to node-3. The steps share it and run in
 * order, and the first failure ends the test. `docBlock()` returns a named code block of the guide, with the given
 * texts replaced.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotEquals, assertRejects } from "@std/assert";
import { print } from "../kits/base/print.ts";
import { buildTestImage, containerTest, TEST_IMAGE } from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { until } from "../kits/nodes/mod.ts";
import { type Kubernetes, KUBERNETES_PROGRAMS, startKubernetes } from "./kubernetes.ts";
import { SETTINGS } from "../wording/patterns/settings.ts";

const STEP_TIMEOUT_MS = 180_000;
/** The Service picks a router at random, so some of these cancel requests reach another one than their session. */
const CANCELS = 12;

/** Writes in one long session and with repeated logins, and reads. Any line but "ack …" or "read" is an error. */
const APPLICATION = String.raw`
psql "$DATABASE_URL" -qc 'create table if not exists ledger (id uuid default gen_random_uuid())'
insert="insert into ledger default values returning 'ack ' || id"
while :; do echo "$insert \watch 0.1" | psql "$DATABASE_URL" -qAt; sleep 0.1; done &
while :; do echo "select 'read' \watch 1" | psql "$READ_URL" -qAt; sleep 0.1; done &
while :; do psql "$DATABASE_URL" -qAtc "$insert"; sleep 1; done`;

/** The release of the guide, and an application that uses it. */
class Release {
  constructor(readonly kube: Kubernetes) {}

  /** Runs a script where the guide's `values.yaml` is. */
  run(script: string): Promise<string> {
    return this.kube.run(`ln -sfn "$PWD/deploy" ~/deploy; cd; ${script}`);
  }

  /** A later line of the values replaces an earlier one with the same key. */
  async addValues(yaml: string): Promise<void> {
    await this.run(`cat >> values.yaml <<'END'\n${yaml}\nEND`);
  }

  /** Adds these values, if any, and runs `helm upgrade`. */
  async upgrade(yaml = ""): Promise<void> {
    await this.addValues(yaml);
    await this.run(docBlock("docs/start/kubernetes.md#upgrade"));
  }

  /** Repeats a script until it succeeds. */
  retry(script: string): Promise<string> {
    return until(() => this.run(script), { what: script, timeoutMs: STEP_TIMEOUT_MS, longestPauseMs: 2000 });
  }

  /** Returns one decoded value of a Secret. */
  readSecret(name: string, key: string): Promise<string> {
    return this.run(`kubectl get secret ${name} -o 'jsonpath={.data.${key}}' | base64 -d`);
  }

  async countNodes(): Promise<number> {
    return JSON.parse(await this.run("kubectl exec db-0 -- pgraft ctl node list --json")).nodes.length;
  }

  /** Waits until the cluster is healthy, and returns the name of the primary's pod. */
  async untilHealthy(): Promise<string> {
    await this.retry("kubectl exec db-0 -- pgraft ctl health");
    return JSON.parse(await this.run("kubectl exec db-0 -- pgraft ctl leader --json")).primary.name;
  }

  /** Waits until status shows both standbys' caches at 90 % or more. */
  async untilStandbysAreWarm(): Promise<void> {
    await this.retry("test $(kubectl exec db-0 -- pgraft ctl status | grep -cE ' (9[0-9]|100) %( |$)') = 2");
  }

  /** Starts the application's pod, and waits for its first commit. */
  async startApplication(): Promise<void> {
    // The block is an `env` entry that takes DATABASE_URL from the Secret db-app, which has a URI for each purpose.
    const variable = (name: string, key: string): string =>
      docBlock("docs/start/kubernetes.md#variable", { DATABASE_URL: name, "key: uri": `key: ${key}` });
    const env = variable("DATABASE_URL", "libpq-uri") + variable("READ_URL", "ro-libpq-uri");
    await this.run(`kubectl create -f - <<'END'
apiVersion: v1
kind: Pod
metadata: { name: app }
spec:
  nodeName: node-1
  terminationGracePeriodSeconds: 0
  securityContext: { runAsNonRoot: true, seccompProfile: { type: RuntimeDefault } }
  containers:
  - name: app
    image: pgraft:17
    args: [bash, -c, ${JSON.stringify(APPLICATION)}]
    securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
    env:
${indent(env)}END`);
    await this.retry("kubectl logs app | grep -q ^ack");
  }

  inApplication(script: string): Promise<string> {
    return this.run(`kubectl exec -i app -- bash -e <<'END'\n${script}\nEND`);
  }

  sql(text: string): Promise<string> {
    return this.inApplication(`psql "$DATABASE_URL" -qAtc "${text}"`);
  }

  /**
   * Waits for more than five new commits, checks all acknowledged rows, and returns the application's errors so far.
   */
  async assertNoRowLost(): Promise<string[]> {
    const count = await this.run("kubectl logs app | grep -c ^ack");
    await this.retry(`test $(kubectl logs app | grep -c ^ack) -gt $((${count} + 5))`);
    const lines = (await this.run("kubectl logs app")).split("\n");
    const rows = new Set((await this.sql("select 'ack ' || id from ledger")).split("\n"));
    assertEquals(lines.filter((line) => line.startsWith("ack ") && !rows.has(line)), []);
    return lines.filter((line) => !/^(?:ack |read$|$)/.test(line));
  }

  /** Asserts that the application sees no error during a change. */
  async withoutErrors(change: () => Promise<unknown>): Promise<void> {
    const before = await this.assertNoRowLost();
    await change();
    assertEquals((await this.assertNoRowLost()).slice(before.length), []);
  }
}

/** Runs a named step, and aborts the test with the pods' logs if it fails. */
type Step = (name: string, run: () => Promise<unknown>) => Promise<void>;

containerTest(
  "the chart keeps an application writing through a cluster's lifecycle",
  KUBERNETES_PROGRAMS,
  async (t) => {
    await buildTestImage();
    await using kube = await startKubernetes();
    for (const name of ["pgraft:17", "pgraft:17-next"]) await kube.loadImage(TEST_IMAGE, name);
    const release = new Release(kube);
    const step: Step = async (name, run) => {
      const hasPassed = await t.step(name, async () => void await run());
      if (hasPassed) return;
      throw new Error(
        await release.run("kubectl get pods; kubectl logs -l app.kubernetes.io/instance=db --prefix --tail=40 || true"),
      );
    };

    await runInstallationSteps(step, release);
    await runUpgradeSteps(step, release);
    await runNodeChangeSteps(step, release);
    await runRestoreSteps(step, release);
  },
);

containerTest("the plain manifest runs with manually created Secrets", KUBERNETES_PROGRAMS, async () => {
  await buildTestImage();
  await using kube = await startKubernetes();
  await kube.loadImage(TEST_IMAGE, "pgraft:17");
  const createSecrets = docBlock("docs/start/kubernetes.md#own-secrets");
  // Applies the manifest and waits for its setup job. The pods request less CPU here, to fit on a test machine.
  const applyManifest = docBlock("docs/start/kubernetes.md#manifest", {
    "deploy/kubernetes/pgraft.yaml": "<(sed s/500m/100m/ deploy/kubernetes/pgraft.yaml)",
  });

  await kube.run(createSecrets + applyManifest);

  const password = "PGPASSWORD=$(kubectl get secret db-app -o 'jsonpath={.data.password}' | base64 -d)";
  const output = await kube.run(`kubectl exec db-0 -- env ${password} psql -h db-rw -U app -c 'create table t ()'`);
  assertMatch(output, /CREATE TABLE/);
});

async function runInstallationSteps(step: Step, release: Release): Promise<void> {
  await step("installs under the restricted pod security profile", async () => {
    await release.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted");
    // The block names the images. It ends within `router:`, which the first added line continues.
    await release.addValues(`${docBlock("docs/start/kubernetes.md#images")}  drainSeconds: 5
resources: { requests: { cpu: 100m, memory: 512Mi }, limits: { memory: 1Gi } }
storage: { wal: { size: 4Gi } }`);
    const startMs = performance.now();

    // Runs `helm install`.
    await release.run(docBlock("docs/start/kubernetes.md#install"));

    await release.startApplication();
    print(`From helm install to the application's first commit: ${Math.round(performance.now() - startMs)} ms`);
  });

  await step("the three nodes are spread over the zones", async () => {
    // Runs `pgraft ctl status` in db-0.
    assertMatch(await release.run(docBlock("docs/start/kubernetes.md#status")), /db-2/);
    await release.retry("kubectl exec db-0 -- pgraft ctl status | grep 'Survives the loss of any one zone'");
  });

  await step("shared_buffers is a quarter of the memory limit", async () => {
    // The first step has set the limit to 1Gi.
    assertEquals(await release.sql("show shared_buffers"), "256MB");
  });

  await step("a client can verify the certificate with the CA in the application's Secret", async () => {
    await release.run(
      `kubectl get secret db-app -o 'jsonpath={.data.ca\\.crt}' | base64 -d | kubectl exec -i app -- tee /tmp/ca.crt`,
    );

    await release.inApplication(`psql "$DATABASE_URL&sslmode=verify-full&sslrootcert=/tmp/ca.crt" -c ''`);
  });

  await step("a client cannot connect without TLS", async () => {
    const connect = `psql "$DATABASE_URL&sslmode=disable&channel_binding=disable" -c ''`;

    await assertRejects(() => release.inApplication(connect));
  });

  await step("the web UI is reachable through a port forward", async () => {
    // Starts `kubectl port-forward`. Here it picks a free port, logs it to `forward`, and ends with the shell.
    const forward = docBlock("docs/start/kubernetes.md#page", { " 8008 &": " :8008 >forward & trap 'kill $!' EXIT" });
    const waitForPort = "until port=$(grep -om1 '127.0.0.1:[0-9]*' forward); do sleep 0.1; done";

    await release.run(`${forward}${waitForPort}; curl -fk https://$port/ui`);
  });

  await step("the standbys warm their caches within the pods' memory limit", async () => {
    await release.run("kubectl exec db-0 -- pgraft ctl database warm app");

    await release.untilStandbysAreWarm();
  });

  await step("every cancel request arrives through the Service", async () => {
    // Each round starts a slow statement, waits until it runs, and presses Ctrl+C.
    const output = await release.inApplication(`for n in $(seq ${CANCELS}); do
    psql "$DATABASE_URL" -c "select pg_sleep(60), 'cancel me'" 2>&1 & pid=$!
    until psql "$DATABASE_URL" -Atc "select 1 from pg_stat_activity where wait_event = 'PgSleep'" | grep -q 1; do :; done
    kill -INT $pid; wait $pid || true
  done`);

    assertEquals(output.match(/canceling statement/g)?.length, CANCELS, output);
  });
}

async function runUpgradeSteps(step: Step, release: Release): Promise<void> {
  await step("a new image and enabling backups cause no client error", async () => {
    await release.withoutErrors(() => upgradeWithBackups(release));
  });

  await step("a parameter that needs a restart is applied without a client error", async () => {
    // These values set max_connections to 200 and work_mem to 16MB, and add the user and database `shop` with pg_trgm.
    await release.withoutErrors(() => release.upgrade(docBlock("docs/start/kubernetes.md#settings")));

    assertEquals(await release.sql("show max_connections"), "200");
  });

  await step("the user from those values can use its extension", async () => {
    const uri = await release.readSecret("db-shop", "uri");

    await release.inApplication(`psql '${uri}' -c "select similarity('a', 'b')"`);
  });

  await step("growing the volumes causes no client error", () =>
    release.withoutErrors(async () => {
      // The block sets a larger size under `storage:`. The WAL volume keeps its own.
      await release.addValues(`${docBlock("docs/start/kubernetes.md#size")}  wal: { size: 4Gi }`);
      const patchClaims = docBlock("docs/start/kubernetes.md#grow-claims");
      const recreateStatefulSet = docBlock("docs/start/kubernetes.md#grow-statefulset");
      await release.run(patchClaims + recreateStatefulSet);
    }));

  await step("a misspelled parameter fails the upgrade with a suggestion", async () => {
    await assertRejects(() => release.upgrade("parameters: { work_men: 1MB }"));

    // The job that applies the values asks "did you mean work_mem".
    assertMatch(await release.run("kubectl logs job/db-apply"), SETTINGS.parameterSuggestion);
  });

  await step("a parameter that the values no longer have is reset", async () => {
    // The same upgrade enables PgBouncer for the next step.
    await release.upgrade("parameters: { max_connections: 200 }\npgbouncer: { enabled: true, replicas: 1 }");

    // The guide's values had set 16MB, and the new `parameters` replace them.
    assertNotEquals(await release.sql("show work_mem"), "16MB");
  });

  await step("a client can connect through PgBouncer", async () => {
    const uri = await release.readSecret("db-app", "pool-libpq-uri");

    await release.retry(`kubectl exec app -- psql '${uri}' -c 'table ledger'`);
  });

  await step("a new password survives a rollback", async () => {
    await release.run(`kubectl patch secret db-shop -p '{"stringData": {"password": "a new one"}}'`);
    await release.upgrade();

    await release.run("helm rollback db");

    const uri = await release.readSecret("db-shop", "uri");
    assertMatch(uri, /a%20new%20one/);
    await release.inApplication(`psql '${uri}' -c ''`);
  });

  await step("an upgrade does not regenerate a lost cluster Secret", async () => {
    await release.run("kubectl delete secret db-cluster");

    await assertRejects(() => release.upgrade(), Error, "from your saved copy");

    await release.run("kubectl create -f db-cluster.yaml");
  });
}

async function runNodeChangeSteps(step: Step, release: Release): Promise<void> {
  await step("no row is lost when the primary's pod is killed", async () => {
    const primary = await release.untilHealthy();

    await release.run(`kubectl delete pod ${primary} --grace-period=1`);

    await release.assertNoRowLost();
  });

  await step("no row is lost when a machine is drained", async () => {
    await release.untilHealthy();

    await release.run(
      "kubectl drain node-2 --ignore-daemonsets --delete-emptydir-data --force; kubectl uncordon node-2",
    );

    await release.assertNoRowLost();
  });

  await step("scales up to five nodes", async () => {
    await release.untilHealthy();

    await release.upgrade("replicas: 5");

    assertEquals(await release.countNodes(), 5);
  });

  await step("scales down to three nodes, even if that removes the primary", async () => {
    // Scaling down removes the pods with the highest numbers.
    await release.retry("kubectl exec db-0 -- pgraft ctl switchover db-4 --yes");

    await release.upgrade("replicas: 3");

    assertEquals(await release.countNodes(), 3);
  });

  await step("a rollback scales down too", async () => {
    await release.upgrade("replicas: 4");

    await release.run("helm rollback db");
    // This only brings values.yaml in line with the rollback, for later steps.
    await release.addValues("replicas: 3");

    assertEquals(await release.countNodes(), 3);
  });

  await step("no row was lost while scaling", () => release.assertNoRowLost());
}

async function runRestoreSteps(step: Step, release: Release): Promise<void> {
  await step("a destroyed release is restored from its backups and its saved Secret", async () => {
    await release.retry("kubectl exec db-0 -- pgraft ctl backup list | grep '^Restorable'");
    await release.assertNoRowLost();
    const ids = (await release.sql("select id from ledger")).split("\n");
    await destroy(release);

    await release.run("kubectl create -f db-cluster.yaml");
    // Runs `helm install` with restore.to=latest, and saves the Secret again.
    await release.run(docBlock("docs/start/kubernetes.md#restore") + docBlock("docs/start/kubernetes.md#keep-secret"));
    await release.startApplication();

    const restoredIds = new Set((await release.sql("select id from ledger")).split("\n"));
    assertEquals(ids.filter((id) => !restoredIds.has(id)), []);
  });

  await step("cache warming continues after the restore", () => release.untilStandbysAreWarm());

  await step("a node with a lost volume is re-cloned, although restore.to is still set", async () => {
    await release.untilHealthy();
    const printClaimUid = "kubectl get pvc/data-db-0 -o 'jsonpath={.metadata.uid}'";
    const oldUid = await release.run(printClaimUid);

    // Deletes the pod and its volume claim.
    await release.run(docBlock("docs/runbooks/replace-node.md#lost-volume", { "db-1": "db-0" }));
    await release.retry(`uid=$(${printClaimUid}); test "$uid" != ${oldUid}`);

    await release.untilHealthy();
    await release.assertNoRowLost();
  });
}

function indent(yaml: string): string {
  return yaml.replaceAll(/^(?=.)/gm, "    ");
}

/** Replaces the image and enables backups. The cluster's Secret is saved as db-cluster.yaml for later steps. */
async function upgradeWithBackups(release: Release): Promise<void> {
  await release.run(`kubectl create -f - <<'END'
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: backups }
spec: { accessModes: [ReadWriteMany], resources: { requests: { storage: 10Gi } } }
END`);
  // Five servers will share the three machines later, and the pods are replaced here anyway.
  await release.upgrade(`backup: { repository: /backups, claimName: backups, settings: { keep_for: 30d } }
spread: { machines: prefer }
image: { tag: 17-next }`);
  // Saves the Secret, and confirms to pgraft that its backup key is safe.
  await release.run(docBlock("docs/start/kubernetes.md#keep-secret"));
}

/** Stops the application, takes a last backup, and deletes all of the release except its backups. */
async function destroy(release: Release): Promise<void> {
  await release.run("kubectl delete pod app; kubectl exec db-0 -- pgraft ctl backup create");
  // Runs `helm uninstall`. That keeps the Secrets and the volumes, or else `kubectl get` would fail.
  await release.run(`${docBlock("docs/start/kubernetes.md#uninstall")}
    kubectl get secret db-cluster db-app; kubectl get pvc data-db-0 wal-db-0
    kubectl delete pod -l app.kubernetes.io/instance=db --grace-period=1
    kubectl delete secret db-cluster db-app; kubectl delete pvc -l app.kubernetes.io/instance=db`);
}
