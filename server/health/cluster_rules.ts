import { commandWord } from "../../base/mod.ts";
import { endOfLifeWarning, syncRaceFixedIn } from "../../pg/instance/mod.ts";
import { type HbaAddress, parseHba } from "../../pg/protocol/mod.ts";
import {
  type ClusterFacts,
  type Diagnoses,
  doctorProblem,
  doctorWarning,
} from "./facts.ts";

const EXPLAIN = "pgraft ctl explain";
const RESTART_AGENT = "systemctl restart pgraft";
const MIN_VOTERS = 3;

/** Whether all members serve, and one of them may fail. */
export function* diagnoseMembers(
  { cluster, members, missing }: ClusterFacts,
): Diagnoses {
  const { service } = cluster;
  if (!cluster.has_quorum) {
    yield doctorProblem(null, "The contacted node has no majority", EXPLAIN);
  } else if (service && !service.writable) {
    yield doctorProblem(null, service.text, EXPLAIN);
  } else if (cluster.sync?.degraded) {
    yield doctorProblem(null, "Commits wait for no standby", EXPLAIN);
  } else if (
    cluster.members.filter(({ raft }) => raft !== "learner").length < MIN_VOTERS
  ) {
    yield doctorWarning(
      null,
      "With fewer than three voters, no node may fail. Add a node or a witness",
      "pgraft ctl join-token",
    );
  } else if (service?.spare_nodes === 0) {
    yield doctorWarning(null, service.text, EXPLAIN);
  }
  for (const { member, why } of missing) {
    yield doctorProblem(member, why, "systemctl status pgraft");
  }
  for (const { id, name, databaseError } of members) {
    const trouble = cluster.members.find((one) => one.id === id)?.trouble ??
      databaseError;
    if (trouble) {
      yield doctorProblem(name, trouble, `pgraft ctl logs ${id} --postgresql`);
    }
  }
}

/** What keeps backups from protecting the cluster. */
export function diagnoseBackups({ cluster }: ClusterFacts): Diagnoses {
  return cluster.backup?.problems.map((text) =>
    doctorProblem(null, text, "pgraft ctl backup list")
  ) ?? [];
}

function newestOf(versions: readonly string[]): string | undefined {
  return versions.toSorted((a, b) =>
    b.localeCompare(a, "en", { numeric: true })
  )[0];
}

/** Versions with known defects, and members that are behind the others. */
export function* diagnoseVersions(
  { cluster, members }: ClusterFacts,
): Diagnoses {
  const newestAgent = newestOf(members.map(({ version }) => version));
  for (const { name, version } of members) {
    if (version === newestAgent) continue;
    yield doctorWarning(
      name,
      `It runs pgraft ${version}, and another member ${newestAgent}. Install that, then`,
      RESTART_AGENT,
    );
  }
  const newest = newestOf(
    cluster.members.flatMap((one) => one.postgresql_version ?? []),
  );
  for (const { id, name, postgresql_version: version } of cluster.members) {
    if (!version) continue;
    const restart = `pgraft ctl restart ${id}`;
    const fixedIn = syncRaceFixedIn(version);
    if (fixedIn !== null) {
      yield doctorProblem(
        name,
        `PostgreSQL ${version} can lose acknowledged commits at its start. Install ${fixedIn} or later, then`,
        restart,
      );
    } else if (version !== newest) {
      yield doctorWarning(
        name,
        `It runs PostgreSQL ${version}, and another member ${newest}. Install that, then`,
        restart,
      );
    }
  }
  const endOfLife = newest ? endOfLifeWarning(parseInt(newest, 10)) : null;
  if (endOfLife !== null) {
    yield doctorWarning(null, endOfLife, "pgraft upgrade --help");
  }
}

function isOwnMachine(address: HbaAddress): boolean {
  if (address.kind !== "network") return address.kind === "samehost";
  const { address: bytes, mask } = address;
  const loopback = bytes.length === 4 ? [127] : [...new Uint8Array(15), 1];
  return loopback.every((byte, at) => bytes[at] === byte && mask[at] === 255);
}

/** Rules that admit too many, or nobody. A rule's text may hold a password, so findings only name it. */
export function* diagnoseHba({ hba }: ClusterFacts): Diagnoses {
  if (hba === null) return;
  const rules = hba.flatMap(({ name, rule }) =>
    parseHba(rule).map((parsed) => ({ name, ...parsed }))
  );
  const model = "'host DATABASE USER NETWORK scram-sha-256'";
  if (rules.every(({ method }) => method === "reject")) {
    yield doctorWarning(
      null,
      "No rule lets a client in over TCP",
      `pgraft ctl hba add NAME ${model}`,
    );
  }
  let catchAll: string | null = null;
  for (const { name, type, databases, users, address, method } of rules) {
    const replace = `pgraft ctl config set ${
      commandWord(`hba.${name}`)
    }=${model}`;
    // "all" does not match replication connections.
    if (
      catchAll !== null && databases.every(({ text }) => text !== "replication")
    ) {
      yield doctorWarning(
        null,
        `The rule ${name} never applies, because ${catchAll} comes first and matches everybody`,
        `pgraft ctl hba remove ${commandWord(name)}`,
      );
    } else if (method === "trust") {
      yield isOwnMachine(address)
        ? doctorWarning(
          null,
          `The rule ${name} lets every user of a member's machine in without a password`,
          replace,
        )
        : doctorProblem(
          null,
          `The rule ${name} lets other machines in without a password`,
          replace,
        );
    } else if (method === "password" && type !== "hostssl") {
      yield doctorWarning(
        null,
        `The rule ${name} has passwords sent in clear text`,
        replace,
      );
    }
    const isForAll = [databases, users].every((tokens) =>
      tokens.some(({ text, isQuoted }) => text === "all" && !isQuoted)
    );
    if (type === "host" && address.kind === "all" && isForAll) {
      catchAll ??= name;
    }
  }
}

/** Switches that were left on, and changes that have not taken effect. */
export function* diagnoseSettings(
  { cluster, members }: ClusterFacts,
): Diagnoses {
  if (cluster.paused) {
    yield doctorWarning(null, "Failover is paused", "pgraft ctl resume");
  }
  if (cluster.sync?.mode === "off") {
    yield doctorWarning(
      null,
      "Replication is asynchronous, so a failover may lose commits",
      "pgraft ctl mode quorum",
    );
  }
  for (const { id, name, maintenance, config } of cluster.members) {
    if (maintenance) {
      yield doctorWarning(
        name,
        "It is in maintenance",
        `pgraft ctl maintenance ${id} off`,
      );
    }
    if (config?.fault) {
      yield doctorProblem(
        name,
        config.fault,
        "pgraft ctl config rollback VERSION",
      );
    } else if (config?.pending_restart.length) {
      yield doctorWarning(
        name,
        `A restart is pending for ${config.pending_restart.join(", ")}`,
        "pgraft ctl restart --pending",
      );
    }
  }
  for (const { name, settings } of members) {
    if (settings["api.trust_loopback"] !== "true") continue;
    yield doctorWarning(
      name,
      "Every program on its machine may operate the cluster. Remove trust_loopback from [api], then",
      RESTART_AGENT,
    );
  }
}
