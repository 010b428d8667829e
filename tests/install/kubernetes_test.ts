/**
 * Follows docs/start/kubernetes.md on a real Kubernetes cluster, while an application pod keeps writing.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotEquals, assertRejects } from "@std/assert";
import { buildTestImage, containerTest, TEST_IMAGE } from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { until } from "../kits/nodes/mod.ts";
import { type Kubernetes, KUBERNETES_PROGRAMS, startKubernetes } from "./kubernetes.ts";
import { SETTINGS } from "../wording/patterns/settings.ts";

const STEP_TIMEOUT_MS = 180_000;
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

  async upgrade(yaml: string): Promise<void> {
    await this.addValues(yaml);
    await this.run(docBlock("docs/start/kubernetes.md#upgrade"));
  }

  retry(script: string): Promise<string> {
    return until(() => this.run(script), { what: script, timeoutMs: STEP_TIMEOUT_MS, longestPauseMs: 2000 });
  }

  /** Returns the name of the primary's pod. */
  async untilHealthy(): Promise<string> {
    await this.retry("kubectl exec db-0 -- pgraft ctl health");
    return JSON.parse(await this.run("kubectl exec db-0 -- pgraft ctl leader --json")).primary.name;
  }

  /** Waits until status shows both standbys' caches at 90 % or more. */
  async untilStandbysAreWarm(): Promise<void> {
    await this.retry("test $(kubectl exec db-0 -- pgraft ctl status | grep -cE ' (9[0-9]|100) %( |$)') = 2");
  }

  async startApplication(): Promise<void> {
    const variable = docBlock("docs/start/kubernetes.md#variable").replace("key: uri", "key: libpq-uri");
    const env = variable + variable.replace("DATABASE_URL", "READ_URL").replace("key: ", "key: ro-");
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
${env.replaceAll(/^(?=.)/gm, "    ")}END`);
    await this.retry("kubectl logs app | grep -q ^ack");
  }

  inApplication(script: string): Promise<string> {
    return this.run(`kubectl exec -i app -- bash -e <<'END'\n${script}\nEND`);
  }

  sql(text: string): Promise<string> {
    return this.inApplication(`psql "$DATABASE_URL" -qAtc "${text}"`);
  }

  /** Waits for new commits, checks all acknowledged rows, and returns the application's errors so far. */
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

async function install(release: Release): Promise<void> {
  await release.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted");
  await release.addValues(`${docBlock("docs/start/kubernetes.md#images")}  drainSeconds: 5
resources: { requests: { cpu: 100m, memory: 512Mi }, limits: { memory: 1Gi } }
storage: { wal: { size: 4Gi } }`);

  const startMs = performance.now();
  await release.run(docBlock("docs/start/kubernetes.md#install"));
  await release.startApplication();
  // deno-lint-ignore no-console
  console.log(`From helm install to the application's first commit: ${Math.round(performance.now() - startMs)} ms`);

  assertMatch(await release.run(docBlock("docs/start/kubernetes.md#status")), /db-2/);
  await release.retry("kubectl exec db-0 -- pgraft ctl status | grep 'Survives the loss of any one zone'");

  // shared_buffers is a quarter of the memory limit.
  assertEquals(await release.sql("show shared_buffers"), "256MB");

  // Clients can verify the certificate, and cannot connect without TLS.
  await release.run(
    `kubectl get secret db-app -o 'jsonpath={.data.ca\\.crt}' | base64 -d | kubectl exec -i app -- tee /tmp/ca.crt`,
  );
  await release.inApplication(`psql "$DATABASE_URL&sslmode=verify-full&sslrootcert=/tmp/ca.crt" -c ''`);
  await assertRejects(() =>
    release.inApplication(`psql "$DATABASE_URL&sslmode=disable&channel_binding=disable" -c ''`)
  );

  // The web UI is reachable through a port forward.
  const page = docBlock("docs/start/kubernetes.md#page", { " 8008 &": " :8008 >forward & trap 'kill $!' EXIT" });
  await release.run(
    `${page}until port=$(grep -om1 '127.0.0.1:[0-9]*' forward); do sleep 0.1; done; curl -fk https://$port/ui`,
  );
}

async function cancelStatements(release: Release): Promise<void> {
  const output = await release.inApplication(`for n in $(seq ${CANCELS}); do
    psql "$DATABASE_URL" -c "select pg_sleep(60), 'cancel me'" 2>&1 & pid=$!
    until psql "$DATABASE_URL" -Atc "select 1 from pg_stat_activity where wait_event = 'PgSleep'" | grep -q 1; do :; done
    kill -INT $pid; wait $pid || true
  done`);
  assertEquals(output.match(/canceling statement/g)?.length, CANCELS, output);
}

async function addBackups(release: Release): Promise<void> {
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
  await release.run(docBlock("docs/start/kubernetes.md#keep-secret"));
}

async function destroyAndRestore(release: Release): Promise<void> {
  await release.retry("kubectl exec db-0 -- pgraft ctl backup list | grep '^Restorable'");
  await release.assertNoRowLost();
  const rows = await release.sql("select id from ledger");

  // Uninstalling keeps the Secrets and volumes, so delete those too. Only the saved Secret comes back.
  await release.run(`kubectl delete pod app; kubectl exec db-0 -- pgraft ctl backup create
    ${docBlock("docs/start/kubernetes.md#uninstall")}
    kubectl get secret db-cluster db-app; kubectl get pvc data-db-0 wal-db-0
    kubectl delete pod -l app.kubernetes.io/instance=db --grace-period=1
    kubectl delete secret db-cluster db-app; kubectl delete pvc -l app.kubernetes.io/instance=db
    kubectl create -f db-cluster.yaml`);

  await release.run(docBlock("docs/start/kubernetes.md#restore") + docBlock("docs/start/kubernetes.md#keep-secret"));
  await release.startApplication();

  const restored = new Set((await release.sql("select id from ledger")).split("\n"));
  assertEquals(rows.split("\n").filter((id) => !restored.has(id)), []);
}

containerTest(
  "the chart keeps an application writing through a cluster's lifecycle",
  KUBERNETES_PROGRAMS,
  async (t) => {
    await buildTestImage();
    await using kube = await startKubernetes();
    for (const name of ["pgraft:17", "pgraft:17-next"]) await kube.loadImage(TEST_IMAGE, name);
    const release = new Release(kube);
    /** Runs a step, and aborts the test with the pods' logs if it fails. */

    const step = async (name: string, run: () => Promise<unknown>): Promise<void> => {
      if (await t.step(name, async () => void await run())) return;
      throw new Error(
        await release.run("kubectl get pods; kubectl logs -l app.kubernetes.io/instance=db --prefix --tail=40 || true"),
      );
    };

    await step("installs under the restricted pod security profile, with TLS and tuning", () => install(release));
    await step("the standbys load the hot set within the pods' memory limit", async () => {
      await release.run("kubectl exec db-0 -- pgraft ctl database warm app");
      await release.untilStandbysAreWarm();
    });

    await step("every cancel request arrives through the Service", () => cancelStatements(release));

    await step(
      "a new image and enabling backups cause no client error",
      () => release.withoutErrors(() => addBackups(release)),
    );

    await step("new users and a parameter that needs a restart cause no client error", async () => {
      await release.withoutErrors(() => release.upgrade(docBlock("docs/start/kubernetes.md#settings")));
      assertEquals(await release.sql("show max_connections"), "200");
      const uri = await release.run("kubectl get secret db-shop -o 'jsonpath={.data.uri}' | base64 -d");
      await release.inApplication(`psql '${uri}' -c "select similarity('a', 'b')"`);
    });

    await step("growing the volumes causes no client error", () =>
      release.withoutErrors(async () => {
        await release.addValues(`${docBlock("docs/start/kubernetes.md#size")}  wal: { size: 4Gi }`);
        await release.run(
          docBlock("docs/start/kubernetes.md#grow-claims") + docBlock("docs/start/kubernetes.md#grow-statefulset"),
        );
      }));

    await step("a misspelled parameter fails the upgrade with a suggestion, and a removed one is reset", async () => {
      await assertRejects(() => release.upgrade("parameters: { work_men: 1MB }"));
      assertMatch(await release.run("kubectl logs job/db-apply"), SETTINGS.parameterSuggestion);

      await release.upgrade("parameters: { max_connections: 200 }\npgbouncer: { enabled: true, replicas: 1 }");
      assertNotEquals(await release.sql("show work_mem"), "16MB");
      const uri = await release.run("kubectl get secret db-app -o 'jsonpath={.data.pool-libpq-uri}' | base64 -d");
      await release.retry(`kubectl exec app -- psql '${uri}' -c 'table ledger'`);
    });

    await step("a new password survives a rollback, and a lost cluster Secret is not regenerated", async () => {
      await release.run(`kubectl patch secret db-shop -p '{"stringData": {"password": "a new one"}}'`);
      await release.upgrade("");
      await release.run("helm rollback db");
      const uri = await release.run("kubectl get secret db-shop -o 'jsonpath={.data.uri}' | base64 -d");
      assertMatch(uri, /a%20new%20one/);
      await release.inApplication(`psql '${uri}' -c ''`);

      await release.run("kubectl delete secret db-cluster");
      await assertRejects(() => release.upgrade(""), Error, "from your saved copy");
      await release.run("kubectl create -f db-cluster.yaml");
    });

    await step("no row is lost when the primary's pod is killed", async () => {
      await release.run(`kubectl delete pod ${await release.untilHealthy()} --grace-period=1`);
      await release.assertNoRowLost();
    });

    await step("no row is lost when a machine is drained", async () => {
      await release.untilHealthy();
      await release.run(
        "kubectl drain node-2 --ignore-daemonsets --delete-emptydir-data --force; kubectl uncordon node-2",
      );
      await release.assertNoRowLost();
    });

    await step("scales up to five nodes and down to three", async () => {
      const members = async (): Promise<number> =>
        JSON.parse(await release.run("kubectl exec db-0 -- pgraft ctl node list --json")).nodes.length;
      await release.untilHealthy();
      await release.upgrade("replicas: 5");
      assertEquals(await members(), 5);

      // Scaling down must also work when it removes the primary.
      await release.retry("kubectl exec db-0 -- pgraft ctl switchover db-4 --yes");
      await release.upgrade("replicas: 3");
      assertEquals(await members(), 3);

      // A rollback scales down too.
      await release.upgrade("replicas: 4");
      await release.run("helm rollback db");
      await release.addValues("replicas: 3");
      assertEquals(await members(), 3);
      await release.assertNoRowLost();
    });

    await step("a destroyed release is restored from its backups", () => destroyAndRestore(release));
    await step("cache warming continues after the restore", () => release.untilStandbysAreWarm());

    await step("a node with a lost volume is re-cloned, although restore.to is still set", async () => {
      await release.untilHealthy();
      const claimUid = "kubectl get pvc/data-db-0 -o 'jsonpath={.metadata.uid}'";
      const oldUid = await release.run(claimUid);

      await release.run(docBlock("docs/runbooks/replace-node.md#lost-volume", { "db-1": "db-0" }));
      await release.retry(`uid=$(${claimUid}); test "$uid" != ${oldUid}`);

      await release.untilHealthy();
      await release.assertNoRowLost();
    });
  },
);

containerTest("the plain manifest runs with manually created Secrets", KUBERNETES_PROGRAMS, async () => {
  await buildTestImage();
  await using kube = await startKubernetes();
  await kube.loadImage(TEST_IMAGE, "pgraft:17");

  await kube.run(
    docBlock("docs/start/kubernetes.md#own-secrets") +
      docBlock("docs/start/kubernetes.md#manifest", {
        "deploy/kubernetes/pgraft.yaml": "<(sed s/500m/100m/ deploy/kubernetes/pgraft.yaml)",
      }),
  );

  const password = "PGPASSWORD=$(kubectl get secret db-app -o 'jsonpath={.data.password}' | base64 -d)";
  assert(await kube.run(`kubectl exec db-0 -- env ${password} psql -h db-rw -U app -c 'create table t ()'`));
});
