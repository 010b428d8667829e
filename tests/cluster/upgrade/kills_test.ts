import { assert } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { onPrimary } from "../../kits/postgres/backup_kit.ts";
import { checkLedger, type PgCluster, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { assertSound, post, ROWS } from "../../kits/postgres/scenario_kit.ts";
import {
  assertWhole,
  CONTENT,
  LACKS_NEW,
  NEW,
  OLD,
  sumsOf,
  untilUpgrade,
  UPGRADE_WAIT_MS,
} from "../../kits/postgres/upgrade_kit.ts";

/** The step after which the victim is killed. Those that mostly end on the old version come first, to share a cluster. */
const MOMENTS: Readonly<Record<string, RegExp>> = {
  "the rehearsal": /running a trial upgrade/,
  "the stop": /have paused client sessions/,
  "pg_upgrade": /is running pg_upgrade/,
  "the linking": /pg_upgrade has finished/,
  "the start": /is committed/,
};
const VICTIMS = ["primary", "standby", "leader"] as const;

/** Returns the version on which the cluster ends. */
async function killDuring(
  cluster: PgCluster,
  role: typeof VICTIMS[number],
  moment: RegExp,
  number: number,
): Promise<number> {
  const { primary } = await cluster.settled();
  const [standby = primary, leader = primary] = await cluster.standbys();
  await cluster.lead(leader.agent);
  const victim = { primary, standby, leader }[role];
  const watcher = victim === leader ? standby : leader;
  await until(async () => (await post(watcher, "/v1/upgrade", { to: NEW.dir })).kind === "ok" || null, {
    what: "the upgrade begins",
  });
  await untilUpgrade(
    watcher,
    `it says ${moment}`,
    (one) => one.number === number && one.steps.some(({ text }) => moment.test(text)),
  );
  await victim.kill();
  victim.restart();
  const { stage } = await untilUpgrade(watcher, "it ends", ({ stage }) => stage === "open" || stage === "failed");
  return stage === "open" ? NEW.major : OLD.major;
}

for (const role of VICTIMS) {
  Deno.test(
    `the ${role} is killed in each phase of an upgrade${LACKS_NEW}`,
    { ignore: LACKS_NEW !== "" },
    async (t) => {
      const moments = Object.entries(MOMENTS);
      while (moments.length > 0) {
        await withPgCluster(
          { flags: { "postgresql-bin-dir": OLD.dir }, readyTimeoutMs: UPGRADE_WAIT_MS },
          async (cluster) => {
            await onPrimary(cluster, ...CONTENT);
            const sums = await sumsOf((await cluster.settled()).primary);
            await using ledger = startLedger({ hosts: cluster.routers(), spread: true, everyMs: 50 });
            let major = OLD.major;
            for (let number = 1; major === OLD.major; number++) {
              const [name, moment] = moments.shift() ?? [];
              if (!moment) break;
              major = await killDuring(cluster, role, moment, number);
              await ledger.untilAcknowledged(ROWS, UPGRADE_WAIT_MS);
              assert(await t.step(`in ${name}, it ends whole on ${major}`, () => assertWhole(cluster, major, sums)));
            }
            assertSound(await checkLedger(cluster, ledger));
          },
        );
      }
    },
  );
}
