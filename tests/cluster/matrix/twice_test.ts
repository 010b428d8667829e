/**
 * Tests a primary that crashes, and then its successor, each amid 100 open subtransactions. So many overflow the
 * snapshot in the last checkpoint, which keeps a restarted server from accepting connections as a hot standby.
 *
 * `testUnderLoad()` has clients insert rows throughout (`ledger`), and fails if an acknowledged row is lost. An epoch
 * is the term of one primary: `untilWritable(epoch)` waits for the primary of a later one, and `settled()` until all
 * standbys stream.
 *
 * @module
 */
import { STATES } from "../../kits/matrix/mod.ts";
import { reportDowntime, testUnderLoad } from "../../kits/postgres/fault_test_kit.ts";
import type { PgNode, PrimaryEpoch, WireConnection } from "../../kits/postgres/mod.ts";
import type { FaultUnderLoad } from "../../kits/postgres/scenario_kit.ts";

/** Returns a session whose transaction stays open with 100 subtransactions, past a checkpoint. */
async function openSubtransactions(primary: PgNode): Promise<WireConnection> {
  const session = await primary.connect();
  for (const statement of STATES.subtransactions.enter) await session.query(statement);
  await primary.query("checkpoint");
  return session;
}

/** Crashes the primary amid open subtransactions, and waits until the next primary acknowledges writes. */
async function crashAndRecover(
  { cluster, ledger }: FaultUnderLoad,
  { primary, epoch }: PrimaryEpoch,
  label: string,
): Promise<PrimaryEpoch> {
  using _session = await openSubtransactions(primary);

  const sinceMs = performance.now();
  primary.killPostmaster();

  const next = await cluster.untilWritable(epoch);
  await reportDowntime(ledger, sinceMs, `the ${label} crash among subtransactions, on ${cluster.nodes.length}`);
  return next;
}

for (const size of [1, 3]) {
  testUnderLoad(
    `a ${size}-node cluster survives two primary crashes in a row with 100 open subtransactions`,
    { size },
    async (scenario) => {
      const { cluster, before } = scenario;
      // The subtransactions write to this table.
      await before.primary.query("create table scratch (a int)");

      const successor = await crashAndRecover(scenario, before, "first");
      await crashAndRecover(scenario, successor, "second");

      await cluster.settled();
    },
  );
}
