// Kills and restarts a node in each phase of a major upgrade. The cluster must end up entirely on the old or the new
// version, with all of its data.

import { assert } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { onPrimary } from "../../kits/postgres/backup_kit.ts";
import { checkLedger, type PgCluster, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { assertLedgerIntact, post, ROWS } from "../../kits/postgres/scenario_kit.ts";
import {
  assertVersionAndChecksums,
  CONTENT,
  LACKS_NEW,
  NEW,
  OLD,
  sumsOf,
  untilUpgrade,
  UPGRADE_WAIT_MS,
} from "../../kits/postgres/upgrade_kit.ts";

/** Each phase's progress message. Phases that usually end on the old version come first, so they share a cluster. */
const PHASES: Readonly<Record<string, RegExp>> = {
  "the rehearsal": /running a trial upgrade/,
  "the stop": /have paused client sessions/,
  "pg_upgrade": /is running pg_upgrade/,
  "the linking": /pg_upgrade has finished/,
  "the start": /is committed/,
};
const VICTIMS = ["primary", "standby", "leader"] as const;

/** Starts an upgrade, kills a node at the progress message, and returns the version on which the cluster ends. */
async function killDuring(
  cluster: PgCluster,
  role: typeof VICTIMS[number],
  progressMessage: RegExp,
  attempt: number,
): Promise<number> {
  const { primary } = await cluster.settled();
  const [standby = primary, leader = primary] = await cluster.standbys();
  await cluster.transferLeadership(leader.agent);
  const victim = { primary, standby, leader }[role];
  const observer = victim === leader ? standby : leader;

  await until(async () => (await post(observer, "/v1/upgrade", { to: NEW.dir })).kind === "ok" || null, {
    what: "the upgrade begins",
  });
  await untilUpgrade(
    observer,
    `the upgrade reports ${progressMessage}`,
    (upgrade) => upgrade.number === attempt && upgrade.steps.some(({ text }) => progressMessage.test(text)),
  );

  await victim.kill();
  victim.restart();

  const { stage } = await untilUpgrade(
    observer,
    "the upgrade ends",
    ({ stage }) => stage === "open" || stage === "failed",
  );
  return stage === "open" ? NEW.major : OLD.major;
}

for (const role of VICTIMS) {
  Deno.test(
    `no data is lost if the ${role} is killed in any phase of an upgrade${LACKS_NEW}`,
    { ignore: LACKS_NEW !== "" },
    async (t) => {
      const phases = Object.entries(PHASES);
      while (phases.length > 0) {
        await withPgCluster(
          { flags: { "postgresql-bin-dir": OLD.dir }, readyTimeoutMs: UPGRADE_WAIT_MS },
          async (cluster) => {
            await onPrimary(cluster, ...CONTENT);
            const checksums = await sumsOf((await cluster.settled()).primary);
            await using ledger = startLedger({ hosts: cluster.routers(), spread: true, everyMs: 50 });

            // The cluster is reused until an upgrade succeeds. The remaining phases then get a new one.
            let major = OLD.major;
            for (let attempt = 1; major === OLD.major; attempt++) {
              const [name, progressMessage] = phases.shift() ?? [];
              if (!progressMessage) break;
              major = await killDuring(cluster, role, progressMessage, attempt);
              await ledger.untilAcknowledged(ROWS, UPGRADE_WAIT_MS);
              assert(
                await t.step(
                  `after a kill in ${name}, all nodes run ${major}`,
                  () => assertVersionAndChecksums(cluster, major, checksums),
                ),
              );
            }

            assertLedgerIntact(await checkLedger(cluster, ledger));
          },
        );
      }
    },
  );
}
