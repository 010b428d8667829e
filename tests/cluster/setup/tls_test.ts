// `runScenarios()` injects each fault while clients write, and checks afterwards that no acknowledged row is lost.

import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { chownToNodeUser } from "../../kits/nodes/mod.ts";
import { killWithUnreplicatedWal } from "../../kits/postgres/fault_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { type PgTestScenario, runScenarios, untilFailedOver } from "../../kits/postgres/scenario_kit.ts";
import { runTool } from "../../kits/programs.ts";

/** Creates one self-signed certificate for all members. */
async function makeCertificate(directory: string): Promise<Record<string, string>> {
  const [cert, key] = [join(directory, "crt"), join(directory, "key")];
  const request = ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=members"];
  await runTool(["openssl", ...request, "-keyout", key, "-out", cert, "-addext", "subjectAltName=IP:127.0.0.1"]);
  await Deno.chmod(key, 0o600);
  return { "postgresql-tls-cert": cert, "postgresql-tls-key": key, "postgresql-tls-ca": cert };
}

/** Asserts that both standbys stream over TLS. */
async function assertEncrypted(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const { rows } = await primary.queryLocally("select ssl from pg_stat_replication join pg_stat_ssl using (pid)");
  assertEquals(rows, [["t"], ["t"]]);
}

const SCENARIOS: readonly PgTestScenario[] = [
  [
    "the primary's node is killed with unreplicated WAL, and rejoins",
    async (scenario) => {
      const { cluster, before: { primary } } = scenario;
      await assertEncrypted(cluster);

      await killWithUnreplicatedWal(scenario, 3);
      const next = await untilFailedOver(scenario);
      assert(next.primary !== primary);

      primary.restart();
      await assertEncrypted(cluster);
    },
  ],
  ["the postmaster is killed", async (scenario) => {
    scenario.before.primary.killPostmaster();
    await untilFailedOver(scenario);
    await assertEncrypted(scenario.cluster);
  }],
];

Deno.test("replication stays encrypted and loses no acknowledged row when", async (t) => {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-tls-" });
  try {
    const flags = await makeCertificate(directory);
    await chownToNodeUser(directory);

    await withPgCluster(
      // Hand-written, because only PostgreSQL has TLS here, with a certificate that names no host.
      { isHandWritten: true, flags },
      (cluster) => runScenarios(t, cluster, SCENARIOS),
    );
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});
