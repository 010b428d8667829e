import {
  commandWord,
  formatRoundedBytes,
  quoteIdentifier,
} from "../../base/mod.ts";
import {
  type ClusterFacts,
  type Diagnoses,
  doctorProblem,
  doctorWarning,
  type ExaminedMember,
  wholeMegabytes,
} from "./facts.ts";

/** About half of the age at which PostgreSQL refuses writes. */
const MAX_XID_AGE = 1_000_000_000;
const KEEP_SIZE = "pgraft ctl config set max_slot_wal_keep_size=SIZE";

function clientOptions({ cluster, members }: ClusterFacts, id: number): string {
  const { host = "HOST", port = "PORT" } =
    cluster.members.find((one) => one.id === id) ?? {};
  const user = members.find((one) => one.id === id)
    ?.settings["postgresql.superuser"];
  return `-h ${commandWord(host)} -p ${port} -U ${commandWord(user ?? "USER")}`;
}

/** Slots that fill the disk, are of no more use, or would be lost. */
export function* diagnoseSlots(facts: ClusterFacts): Diagnoses {
  yield* diagnoseLogicalSlots(facts);
  if (facts.members.some(({ database }) => database?.isSlotWalUnlimited)) {
    yield doctorWarning(
      null,
      "Slots keep WAL without a limit, so a member that is down can fill the others' disks",
      KEEP_SIZE,
    );
  }
  yield* diagnoseRetainedWal(facts);
}

/** Slots that keep WAL for nobody, keep too much, or have lost some. */
export function* diagnoseRetainedWal(facts: ClusterFacts): Diagnoses {
  for (const { id, name, database } of facts.members) {
    for (const slot of database?.slots ?? []) {
      // Nobody reads a copy, and only PostgreSQL can drop it.
      const logical = database?.logicalSlots.find((one) =>
        one.name === slot.name
      );
      if (logical?.isCopy) continue;
      const keeps = `keeps ${wholeMegabytes(slot.retained_bytes)} of WAL`;
      // PostgreSQL allows only letters, digits and underscores in the name.
      const drop = `psql ${
        clientOptions(facts, id)
      } -d postgres -c "select pg_drop_replication_slot('${slot.name}')"`;
      // Only on the primary does a member need its slot while it is not connected.
      if (slot.managed && !slot.active && id !== facts.cluster.primary?.id) {
        continue;
      }
      if (slot.wal_status === "lost") {
        yield doctorProblem(
          name,
          `The slot ${slot.name} has lost WAL that its reader needs`,
          slot.managed ? KEEP_SIZE : drop,
        );
      } else if (!slot.managed && !slot.active) {
        yield doctorWarning(
          name,
          `Nobody reads the slot ${slot.name}, which ${keeps}. If its reader is gone for good`,
          drop,
        );
      } else if (slot.retained_bytes > (slot.safe_bytes ?? Infinity)) {
        yield doctorWarning(
          name,
          `The slot ${slot.name} ${keeps}, more than half of what it may. Let its reader catch up, or`,
          KEEP_SIZE,
        );
      }
    }
  }
}

/** Logical slots that a change of primary would lose. */
function* diagnoseLogicalSlots(facts: ClusterFacts): Diagnoses {
  const primary = primaryFactsOf(facts);
  if (!primary?.database) return;
  const options = clientOptions(facts, primary.id);
  for (const slot of primary.database.logicalSlots) {
    if (!slot.isUsable) continue;
    if (!slot.isFailover) {
      const database = slot.database.replaceAll(/['\\]/g, "\\$&");
      const target = commandWord(`dbname='${database}' replication=database`);
      yield doctorWarning(
        primary.name,
        `The logical slot ${slot.name} lacks failover = true, so a change of primary loses it. Set that option of its subscription, or stop its reader and run`,
        `psql ${options} -d ${target} -c 'ALTER_REPLICATION_SLOT "${slot.name}" (FAILOVER true)'`,
      );
      continue;
    }
    for (const { name, database } of facts.members) {
      const isReady = database?.logicalSlots.some((one) =>
        one.name === slot.name && one.isUsable && one.isFailover
      );
      if (!database || isReady) continue;
      yield doctorWarning(
        name,
        `The logical slot ${slot.name} has no usable copy here, and is lost if this node takes over. A new copy needs a reader that goes on reading`,
        `pgraft ctl logs ${commandWord(name)} --postgresql`,
      );
    }
  }
}

function primaryFactsOf(
  { cluster, members }: ClusterFacts,
): ExaminedMember | undefined {
  return members.find(({ id }) => id === cluster.primary?.id);
}

/** Transaction IDs that are about to run out. */
export function* diagnoseWraparound(facts: ClusterFacts): Diagnoses {
  const primary = primaryFactsOf(facts);
  const age = primary?.database?.oldestXidAge ?? 0;
  if (!primary || age <= MAX_XID_AGE) return;
  yield doctorProblem(
    primary.name,
    `The oldest transaction ID has the age ${age}; near 2 billion PostgreSQL refuses writes`,
    `vacuumdb ${clientOptions(facts, primary.id)} --all`,
  );
}

/** PostgreSQL's own archiver, which runs archive_command. */
export function* diagnoseArchiver(facts: ClusterFacts): Diagnoses {
  const primary = primaryFactsOf(facts);
  if (!primary?.database?.isArchiveFailing) return;
  yield doctorProblem(
    primary.name,
    "Archiving fails, so WAL piles up",
    `pgraft ctl logs ${primary.id} --postgresql`,
  );
}

/** What endangers the data on the primary. The standbys have the same catalog. */
export function* diagnoseDatabase(facts: ClusterFacts): Diagnoses {
  yield* diagnoseWraparound(facts);
  yield* diagnoseArchiver(facts);
  const primary = primaryFactsOf(facts);
  if (!primary?.database) return;
  const { weakCommits } = primary.database;
  const options = clientOptions(facts, primary.id);
  for (const { role, database } of weakCommits) {
    const who = role === null ? "all" : quoteIdentifier(role);
    const where = database === null
      ? ""
      : ` in database ${quoteIdentifier(database)}`;
    const reset = commandWord(
      `alter role ${who}${where} reset synchronous_commit`,
    );
    yield doctorWarning(
      null,
      `synchronous_commit is lowered for ${who}${where}, so a failover may lose those commits`,
      `psql ${options} -d postgres -c ${reset}`,
    );
  }
}

/** What ends sessions in a switchover, in each database as a whole. */
export function* diagnoseMoves({ risks }: ClusterFacts): Diagnoses {
  for (const { database, reason, text } of risks?.obstacles ?? []) {
    yield doctorWarning(
      null,
      `A switchover ends every session of the database ${database}, because it ${text}. If that is needless, declare it`,
      reason === "computed_setting"
        ? "pgraft ctl config set pgraft.session_settings=NAMES pgraft.session_settings_complete=on"
        : "pgraft ctl config set pgraft.stateless=NAMES",
    );
  }
  for (const { database, relation, bytes, cache } of risks?.unlogged ?? []) {
    if (cache) continue;
    yield doctorWarning(
      null,
      `${relation} in the database ${database} is unlogged and has ${
        formatRoundedBytes(bytes)
      }. A change of primary empties it, and ends the sessions that could use it. Make it logged, or if it is a cache, say so`,
      "pgraft ctl config set pgraft.unlogged_caches=NAMES",
    );
  }
  const skipped = [
    ...risks?.unexamined.map(({ database }) => database) ?? [],
    ...risks?.next ? [`those from ${risks.next} on`] : [],
  ];
  if (skipped.length === 0) return;
  yield doctorWarning(
    null,
    `These databases were not examined: ${skipped.join(", ")}`,
    "pgraft ctl switchover --dry-run",
  );
}
