import { join } from "node:path";
import * as v from "valibot";
import { formatLsn, quoteLiteral } from "../../../base/mod.ts";
import { keepAdoptedStandby } from "../../../pg/agent/mod.ts";
import {
  createInstance,
  findBinaries,
  type Instance,
  type ShutdownCheckpoint,
} from "../../../pg/instance/mod.ts";
import { instanceOptions, reportAdoption } from "../../ha/local_postgres.ts";
import type { MemberJson } from "../../ha/schemas.ts";
import { queryLocalCluster } from "../../members/local_commands.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { markDirectory } from "../../platform/os/data_directory.ts";
import {
  continueAs,
  runOnMember,
  type TakeoverRecord,
  waitOnMember,
} from "./machine.ts";
import {
  enablePatroni,
  type LocalPatroni,
  openLocalPatroni,
  PATRONI_OWN_CLUSTER,
} from "./patroni.ts";
import {
  loadWrittenConfig,
  patroniSlotName,
  readServerFacts,
} from "./survey.ts";

/** Several rounds of Patroni's loop. */
const PATRONI_WAIT_MS = 90_000;
const STATUS = v.object({ pause: v.optional(v.boolean(), false) });
/** Clients wait meanwhile, so the attempt rather ends. */
const REPLAY_TIMEOUT_MS = 30_000;
const STOP_TIMEOUT_S = 120;

async function isPaused(local: LocalPatroni): Promise<boolean> {
  return (await local.get(STATUS, "/patroni")).pause;
}

async function leaderOf(local: LocalPatroni): Promise<string | null> {
  const { members } = await local.get(PATRONI_OWN_CLUSTER, "/cluster");
  return members.find(({ role }) => role === "leader")?.name ?? null;
}

/** Pauses the cluster: Patroni then neither fails over nor stops PostgreSQL when it exits. */
export async function pausePatroni({ patroni }: TakeoverRecord): Promise<void> {
  const local = await openLocalPatroni(patroni);
  await local.send("PATCH", "/config", { pause: true });
}

/** Waits until this member obeys the pause, and checks that the plan still holds. */
export async function confirmPatroniPause(
  { patroni, plan, name }: TakeoverRecord,
): Promise<void> {
  const local = await openLocalPatroni(patroni);
  await waitOnMember(
    "Patroni to pause",
    () => isPaused(local),
    PATRONI_WAIT_MS,
  );
  // This shortens the shutdown.
  await local.query("checkpoint");
  const facts = await readServerFacts(local);
  const { members } = await local.get(PATRONI_OWN_CLUSTER, "/cluster");
  const hasRole = name === plan.primary.name
    ? facts.is_primary
    : facts.is_following;
  if (hasRole && members.length === plan.standbys.length + 1) return;
  throw new Error(
    "Its role or the list of members has changed: try again when the cluster has settled",
  );
}

/** Starts Patroni again, and has it start PostgreSQL in the role that it had. */
export async function restorePatroni(
  { patroni, plan, name }: TakeoverRecord,
): Promise<void> {
  await enablePatroni(patroni);
  const local = await openLocalPatroni(patroni);
  await waitOnMember("Patroni to start PostgreSQL", async () => {
    const { pause } = await local.get(PATRONI_OWN_CLUSTER, "/cluster");
    // Without a pause, Patroni does what is needed.
    if (!pause) return true;
    if (await local.query("select 1").then(() => true, () => false)) {
      return true;
    }
    // Never start a second primary beside one that an operator has promoted.
    if (
      name === plan.primary.name && (await leaderOf(local) ?? name) !== name
    ) return true;
    await local.send("POST", "/restart", {});
    return true;
  }, PATRONI_WAIT_MS);
}

/** Ends the pause, but only under a leader: a race for the lock could promote a standby that is behind. */
export async function resumePatroni(
  { patroni }: TakeoverRecord,
): Promise<void> {
  const local = await openLocalPatroni(patroni);
  if (!(await local.get(PATRONI_OWN_CLUSTER, "/cluster")).pause) return;
  await waitOnMember(
    "Patroni to have a leader",
    async () => await leaderOf(local) !== null,
    PATRONI_WAIT_MS,
  );
  await local.send("PATCH", "/config", { pause: null });
}

async function instanceOf(config: NodeConfig): Promise<Instance> {
  const binaries = await findBinaries(config.postgresql.binDir);
  return createInstance(instanceOptions(config, { binaries, log: () => {} }));
}

/** Unlike the agent's stop, this never kills: only a clean shutdown is of use. */
async function shutDown({ binDir, dataDir }: LocalPatroni): Promise<void> {
  await runOnMember(join(binDir, "pg_ctl"), [
    "stop",
    "--mode=fast",
    `--timeout=${STOP_TIMEOUT_S}`,
    "-D",
    dataDir,
  ]);
}

/** pg_ctl returns when the PID file is gone, a moment before the last process. */
function untilVacant(instance: Instance): Promise<void> {
  return waitOnMember(
    "all processes, also shells, to leave the data directory",
    async () => !await instance.isOccupied(),
    REPLAY_TIMEOUT_MS,
  );
}

/** Shuts the primary down, which sends all its WAL to the standbys (T25), and returns where that ends. */
export async function stopPatroniPrimary(
  { patroni }: TakeoverRecord,
): Promise<ShutdownCheckpoint> {
  const local = await openLocalPatroni(patroni);
  const config = await loadWrittenConfig();
  const instance = await instanceOf(config);
  await shutDown(local);
  await untilVacant(instance);
  const { isOk, text } = await reportAdoption(config);
  const data = await instance.inspect();
  if (!isOk || data.kind !== "present") {
    throw new Error(text.replaceAll("\n", " "));
  }
  const { systemId, timeline, checkpointLsn } = data;
  if (await instance.newestTimeline() === timeline) {
    return { systemId, timeline, checkpointLsn };
  }
  throw new Error(
    `pg_wal has the history of a timeline after ${timeline}: switch over once, and try again`,
  );
}

/** Shuts a standby down once it has replayed all of the primary's WAL, and checks that it can be adopted. */
export async function stopPatroniStandby(
  { patroni }: TakeoverRecord,
  end: ShutdownCheckpoint,
): Promise<void> {
  const local = await openLocalPatroni(patroni);
  const instance = await instanceOf(await loadWrittenConfig());
  const sql = `select pg_catalog.pg_last_wal_replay_lsn() > '${
    formatLsn(end.checkpointLsn)
  }'`;
  await waitOnMember(
    "the standby to replay the primary's last record",
    async () => await local.query(sql) === "t",
    REPLAY_TIMEOUT_MS,
  );
  await shutDown(local);
  await untilVacant(instance);
  await instance.adoptStandby(end, { isDryRun: true });
}

/** Makes the stopped standby's data this node's copy. */
export async function keepPatroniStandby(
  { patroni }: TakeoverRecord,
  end: ShutdownCheckpoint,
): Promise<void> {
  continueAs(patroni.user);
  const config = await loadWrittenConfig();
  await markDirectory(config.node.dataDir);
  await keepAdoptedStandby(
    await instanceOf(config),
    join(config.node.dataDir, "ha"),
    end,
  );
}

function untilMembers(
  config: NodeConfig,
  what: string,
  hold: (members: readonly MemberJson[]) => boolean,
): Promise<void> {
  return waitOnMember(`${what}; see pgraft ctl explain`, async () => {
    const cluster = await queryLocalCluster(config);
    return cluster !== null && hold(cluster.members);
  });
}

function isOpenPrimary({ role, open }: MemberJson): boolean {
  return role === "primary" && open === true;
}

/** Waits until a primary has passed its barrier. */
export async function awaitFirstBarrier(
  { patroni }: TakeoverRecord,
): Promise<void> {
  continueAs(patroni.user);
  await untilMembers(
    await loadWrittenConfig(),
    "the primary to open",
    (members) => members.some(isOpenPrimary),
  );
}

/** Sets the tags. Drops Patroni's slots when all members stream: until then they keep the WAL that those need. */
export async function tidyAfterPatroni(
  { patroni, plan, name }: TakeoverRecord,
): Promise<void> {
  continueAs(patroni.user);
  const config = await loadWrittenConfig();
  // A refused tag must keep neither the other tags nor the slots from being dealt with.
  const tagged = await Promise.allSettled(
    (name === plan.primary.name ? plan.tags : []).map((words) =>
      runOnMember("pgraft", ["ctl", "tags", ...words])
    ),
  );
  await untilMembers(
    config,
    "all standbys to stream",
    (members) =>
      members.every((one) => isOpenPrimary(one) || one.state === "streaming"),
  );
  const slots = [plan.primary, ...plan.standbys].map((one) =>
    quoteLiteral(patroniSlotName(one.name))
  );
  const instance = await instanceOf(config);
  try {
    await instance.query(
      `select pg_catalog.pg_drop_replication_slot(slot_name) from pg_catalog.pg_replication_slots
        where slot_type = 'physical' and not active and slot_name in (${
        slots.join(", ")
      }) and slot_name !~ '^pgraft_[0-9]+$'`,
    );
  } finally {
    await instance.close();
  }
  for (const one of tagged) if (one.status === "rejected") throw one.reason;
}
