import { quoteIdentifier } from "../../base/mod.ts";
import {
  commandWord,
  type Diagnoses,
  doctorProblem,
  doctorWarning,
  wholeMegabytes,
} from "./diagnosis.ts";
import type { ClusterFacts } from "./facts.ts";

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

/** Slots that fill the disk, or are of no more use. */
export function* diagnoseSlots(facts: ClusterFacts): Diagnoses {
  if (facts.members.some(({ database }) => database?.isSlotWalUnlimited)) {
    yield doctorWarning(
      null,
      "Slots keep WAL without a limit, so a member that is down can fill the others' disks",
      KEEP_SIZE,
    );
  }
  for (const { id, name, database } of facts.members) {
    for (const slot of database?.slots ?? []) {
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

/** What endangers the data on the primary. The standbys have the same catalog. */
export function* diagnoseDatabase(facts: ClusterFacts): Diagnoses {
  const primary = facts.members.find(({ id }) =>
    id === facts.cluster.primary?.id
  );
  if (!primary?.database) return;
  const {
    id,
    name,
    database: { oldestXidAge, isArchiveFailing, weakCommits },
  } = primary;
  const options = clientOptions(facts, id);
  if (oldestXidAge > MAX_XID_AGE) {
    yield doctorProblem(
      name,
      `The oldest transaction ID has the age ${oldestXidAge}; near 2 billion PostgreSQL refuses writes`,
      `vacuumdb ${options} --all`,
    );
  }
  if (isArchiveFailing) {
    yield doctorProblem(
      name,
      "Archiving fails, so WAL piles up",
      `pgraft ctl logs ${id} --postgresql`,
    );
  }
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
