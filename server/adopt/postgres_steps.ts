import { join } from "node:path";
import { formatLsn, quoteLiteral } from "../../base/mod.ts";
import { keepAdoptedStandby } from "../../pg/agent/mod.ts";
import {
  createInstance,
  findBinaries,
  type Instance,
  type ShutdownCheckpoint,
} from "../../pg/instance/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import { markDirectory, queryLocalCluster } from "../node/mod.ts";
import { instanceOptions, reportAdoption } from "../postgres/mod.ts";
import type { MemberJson } from "../schemas/mod.ts";
import { continueAs, runOnMember, waitOnMember } from "./machine.ts";
import type { TakeoverRecord } from "./messages.ts";
import { type LocalPatroni, openLocalPatroni } from "./patroni_member.ts";
import { loadWrittenConfig } from "./record.ts";
import { patroniSlotName } from "./survey.ts";

/** Clients wait meanwhile, so the attempt rather ends. */
const REPLAY_TIMEOUT_MS = 30_000;
const STOP_TIMEOUT_S = 120;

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
