import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { present } from "../../../base/mod.ts";
import {
  assertNoRowLost,
  buildTestImage,
  containerTest,
  playStatefulSet,
  podman,
  queryWhenOpen,
  startKubernetesApi,
  startRoutedLedger,
  type StatefulSetSpec,
  untilContainersServe,
} from "../../kits/containers/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import type { WireAddress } from "../../kits/postgres/mod.ts";

/** What the API server holds after the documented commands. */
interface Applied {
  readonly spec: StatefulSetSpec;
  readonly secret: Record<string, string>;
  readonly readWritePort: number;
  readonly readOnlyPort: number;
}

async function applyManifests(): Promise<Applied> {
  await using api = await startKubernetesApi();
  await api.run("kubectl label namespace default pod-security.kubernetes.io/warn=restricted");
  const tryChanged = (edit: string): Promise<string> =>
    api.run(`sed '${edit}' deploy/kubernetes/statefulset.yaml | kubectl apply --dry-run=server -f -`);
  // These two show that the server checks the profile and the schema.
  await until(() => assertRejects(() => tryChanged("/runAsNonRoot/d"), Error, "restricted"), {
    what: "the label counts",
  });
  await assertRejects(() => tryChanged("s/minReadySeconds/minReady/"), Error, "unknown field");
  await api.run(docBlock("docs/kubernetes.md#apply"));
  const get = (object: string, path: string): Promise<string> =>
    api.run(`kubectl get ${object} -o 'jsonpath={${path}}'`);
  const spec: StatefulSetSpec = JSON.parse(await get("statefulset pgraft", ".spec"));
  const data: Record<string, string> = JSON.parse(await get("secret pgraft", ".data"));
  await api.run(docBlock("docs/kubernetes.md#update") + docBlock("docs/kubernetes.md#grow"));
  return {
    spec,
    secret: Object.fromEntries(Object.entries(data).map(([name, value]) => [name, atob(value)])),
    readWritePort: Number(await get("service pgraft-rw", ".spec.ports[0].targetPort")),
    readOnlyPort: Number(await get("service pgraft-ro", ".spec.ports[0].targetPort")),
  };
}

async function assertRoutes(service: readonly WireAddress[], readOnlyPort: number): Promise<void> {
  const sql = "select pg_is_in_recovery()";
  for (const place of service) {
    assertEquals(await queryWhenOpen(place, sql), ["f"]);
    await until(async () => (await queryWhenOpen({ ...place, port: readOnlyPort }, sql))[0] === "t" || null, {
      what: "a standby answers",
    });
  }
}

containerTest("the StatefulSet is valid and restricted, and its pods run as any user", [
  "etcd",
  "kube-apiserver",
  "kubectl",
], async (t) => {
  await buildTestImage();
  const { spec, secret, readWritePort, readOnlyPort } = await applyManifests();
  assertEquals([spec.replicas, spec.podManagementPolicy], [3, "Parallel"]);
  await using set = await playStatefulSet(spec, secret);
  const service: WireAddress[] = [];
  const endpoint = (ordinal: number): WireAddress => present(service[ordinal], "an endpoint");
  const publish = async (ordinal: number): Promise<void> => {
    await set.untilReady(ordinal);
    const host = await present(set.pods[ordinal], "the pod").address();
    service[ordinal] = { host, port: readWritePort, password: secret["POSTGRES_PASSWORD"] ?? "" };
  };
  for (const ordinal of [0, 1, 2]) {
    await set.start(ordinal);
  }
  for (const ordinal of [0, 1, 2]) await publish(ordinal);
  await using ledger = await startRoutedLedger(service);

  await t.step("each pod leads the two services to the primary and to a standby", async () => {
    await assertRoutes(service, readOnlyPort);
    const status = docBlock("docs/kubernetes.md#status", { "kubectl exec pgraft-0 -- ": "" });
    assertMatch(await present(set.pods[0], "the pod").exec("sh", "-c", status), /pgraft-2/);
  });

  await t.step("the certificates name the services", async () => {
    const read = docBlock("docs/kubernetes.md#authority", {
      "kubectl exec pgraft-0 -- ": "",
      "> ca.crt": "> /tmp/ca.crt",
    });
    const login = `host=pgraft-rw hostaddr=${await present(set.pods[1], "the pod")
      .address()} port=${readWritePort} user=postgres sslmode=verify-full sslrootcert=/tmp/ca.crt`;
    await present(set.pods[0], "the pod").exec(
      "sh",
      "-ec",
      `${read}\nPGPASSWORD=$POSTGRES_PASSWORD psql '${login}' -c 'select 1'`,
    );
  });

  await t.step("a rolling update switches over first", async () => {
    let printed = "";
    for (const ordinal of [2, 1, 0]) {
      printed += await set.stop(ordinal);
      await set.start(ordinal);
      await publish(ordinal);
    }
    assertMatch(printed, /is the primary/);
    await assertNoRowLost(ledger, endpoint(0));
  });

  await t.step("no row is lost when the primary's pod is killed", async () => {
    const primary = await untilContainersServe(set.pods);
    const ordinal = set.pods.indexOf(primary);
    await podman("kill", primary.name);
    await assertNoRowLost(ledger, endpoint((ordinal + 1) % 3));
    await set.start(ordinal);
    await publish(ordinal);
  });

  await t.step("a further replica joins", async () => {
    await set.start(3);
    await publish(3);
    await assertNoRowLost(ledger, endpoint(3));
  });
});
