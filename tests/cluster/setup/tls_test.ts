// The scenarios share a cluster of three nodes and run in order. `runScenarios()` makes each a step, keeps clients
// writing during it, and checks afterwards that no acknowledged row is lost.

import { assertEquals, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { withTempDirectory } from "../../kits/base/directory.ts";
import { chownToNodeUser } from "../../kits/nodes/mod.ts";
import { killWithUnreplicatedWal } from "../../kits/postgres/fault_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { type FaultUnderLoad, runScenarios, untilFailedOver } from "../../kits/postgres/scenario_kit.ts";
import { runTool } from "../../kits/programs.ts";

/** Commits that only the old primary has, so that it cannot simply follow the new one. */
const UNREPLICATED_COMMITS = 3;

/** Creates one self-signed certificate for all nodes, and returns the flags that give it to PostgreSQL. */
async function createCertificate(directory: string): Promise<Record<string, string>> {
  const [cert, key] = [join(directory, "crt"), join(directory, "key")];
  const request = ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=members"];
  await runTool(["openssl", ...request, "-keyout", key, "-out", cert, "-addext", "subjectAltName=IP:127.0.0.1"]);
  await Deno.chmod(key, 0o600);
  await chownToNodeUser(directory);
  return { "postgresql-tls-cert": cert, "postgresql-tls-key": key, "postgresql-tls-ca": cert };
}

async function assertBothStandbysUseTls(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const { rows } = await primary.queryLocally("select ssl from pg_stat_replication join pg_stat_ssl using (pid)");
  // One row for each standby.
  assertEquals(rows, [["t"], ["t"]]);
}

async function rejoinWithUnreplicatedWal(scenario: FaultUnderLoad): Promise<void> {
  const { cluster, before: { primary: oldPrimary } } = scenario;
  await assertBothStandbysUseTls(cluster);

  await killWithUnreplicatedWal(scenario, UNREPLICATED_COMMITS);
  const { primary: newPrimary } = await untilFailedOver(scenario);
  oldPrimary.restart();

  assertNotEquals(newPrimary.id, oldPrimary.id);
  await assertBothStandbysUseTls(cluster);
}

async function killPostmaster(scenario: FaultUnderLoad): Promise<void> {
  scenario.before.primary.killPostmaster();
  await untilFailedOver(scenario);

  await assertBothStandbysUseTls(scenario.cluster);
}

Deno.test("replication stays encrypted after", (t) =>
  withTempDirectory(async (directory) => {
    const flags = await createCertificate(directory);

    // Set up by hand instead of by `pgraft init`, so that only PostgreSQL has TLS, with the operator's certificate.
    await withPgCluster({ isHandWritten: true, flags }, (cluster) =>
      runScenarios(t, cluster, [
        ["a killed primary with unreplicated WAL rejoins", rejoinWithUnreplicatedWal],
        ["the primary's postmaster is killed", killPostmaster],
      ]));
  }));
