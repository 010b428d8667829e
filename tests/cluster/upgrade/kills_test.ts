// Kills and restarts a node in each phase of a major upgrade from OLD to NEW. The cluster must end up entirely on one
// of the two versions, with all of its data: the tables of CONTENT, and every row that a ledger's clients have had
// acknowledged meanwhile. Without NEW, the tests are skipped, and LACKS_NEW adds the reason to their names.

import { assert } from "@std/assert";
import { okValue, until } from "../../kits/nodes/mod.ts";
import { onPrimary } from "../../kits/postgres/backup_kit.ts";
import { checkLedger, type PgCluster, type PgNode, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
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
import { orderedSteps, type Step } from "../../kits/steps.ts";

interface Phase {
  readonly name: string;
  /** The progress message with which the phase begins. */
  readonly message: RegExp;
}

/** The phases in which a kill usually ends on the old version come first, so that they share a cluster. */
const PHASES: readonly Phase[] = [
  { name: "the trial upgrade", message: /running a trial upgrade/ },
  { name: "the stop of the old version", message: /have paused client sessions/ },
  { name: "pg_upgrade", message: /is running pg_upgrade/ },
  { name: "the linking of the files", message: /pg_upgrade has finished/ },
  { name: "the start of the new version", message: /is committed/ },
];

const ROLES = ["primary", "standby", "Raft leader"] as const;
type Role = typeof ROLES[number];

const OLD_CLUSTER = { flags: { "postgresql-bin-dir": OLD.dir }, readyTimeoutMs: UPGRADE_WAIT_MS };

/** Gives each of the three nodes one role. Returns the node with this role, and a survivor that reports progress. */
async function chooseVictim(cluster: PgCluster, role: Role): Promise<{ victim: PgNode; observer: PgNode }> {
  const { primary } = await cluster.settled();
  const [standby, leader] = await cluster.standbys();
  assert(standby && leader);
  await cluster.transferLeadership(leader.agent);
  const victim = { primary, standby, "Raft leader": leader }[role];
  return { victim, observer: victim === leader ? standby : leader };
}

/**
 * Starts an upgrade, kills a node in the phase, and returns the major version that results. A cluster numbers its
 * upgrades from 1, so `attempt` tells this one's progress from that of an earlier one.
 */
async function upgradeWithKill(cluster: PgCluster, role: Role, phase: Phase, attempt: number): Promise<number> {
  const { victim, observer } = await chooseVictim(cluster, role);
  await until(async () => void okValue(await post(observer, "/v1/upgrade", { to: NEW.dir })), {
    what: "the upgrade begins",
  });
  await untilUpgrade(
    observer,
    `the upgrade reaches ${phase.name}`,
    ({ number, steps }) => number === attempt && steps.some(({ text }) => phase.message.test(text)),
  );

  await victim.kill();
  victim.restart();

  // The stage "open" means that the new version accepts connections.
  const { stage } = await untilUpgrade(observer, "the upgrade ends", ({ stage }) => ["open", "failed"].includes(stage));
  return stage === "open" ? NEW.major : OLD.major;
}

/** Tries one phase after the other on a new cluster, and takes each from `phases`, until an upgrade succeeds. */
function testUntilUpgraded(step: Step, role: Role, phases: Phase[]): Promise<void> {
  return withPgCluster(OLD_CLUSTER, async (cluster) => {
    await onPrimary(cluster, ...CONTENT);
    const checksums = await sumsOf((await cluster.settled()).primary);
    await using ledger = startLedger({ hosts: cluster.routers(), spread: true, everyMs: 50 });

    let major = OLD.major;
    for (let attempt = 1; major === OLD.major; attempt++) {
      const phase = phases.shift();
      if (!phase) break;

      await step(`a kill during ${phase.name} leaves all nodes on one version, with intact tables`, async () => {
        major = await upgradeWithKill(cluster, role, phase, attempt);

        // Clients can write again, and every node runs that version with the content from before the first upgrade.
        await ledger.untilAcknowledged(ROWS, UPGRADE_WAIT_MS);
        await assertVersionAndChecksums(cluster, major, checksums);
      });
    }

    await step(`the cluster ends on version ${major} with every acknowledged row`, async () => {
      assertLedgerIntact(await checkLedger(cluster, ledger));
    });
  });
}

for (const role of ROLES) {
  Deno.test(`a major upgrade survives a kill of the ${role}${LACKS_NEW}`, { ignore: LACKS_NEW !== "" }, async (t) => {
    const remainingPhases = [...PHASES];

    // An upgraded cluster cannot be upgraded again, so the remaining phases get a new one.
    while (remainingPhases.length > 0) await testUntilUpgraded(orderedSteps(t), role, remainingPhases);
  });
}
