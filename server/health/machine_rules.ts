import { commandWord, splitHostPort } from "../../base/mod.ts";
import {
  type ClusterFacts,
  type Diagnoses,
  doctorProblem,
  doctorWarning,
  wholeMegabytes,
} from "./facts.ts";

const LOW_DISK_SHARE = 0.15;
const FULL_DISK_SHARE = 0.05;
const MAX_CLOCK_OFFSET_MS = 1000;
const MIN_OPEN_FILES = 4096;
/** A routed session has two sockets, and the router has two ports. */
const FILES_PER_CONNECTION = 4;
const BUSY_SHARE = 0.8;
const DAY_MS = 86_400_000;
const EXPIRY_WARNING_DAYS = 14;

/** Whether each member reaches each other. A member or a PostgreSQL that is down has its own finding. */
export function* diagnoseLinks({ cluster, members }: ClusterFacts): Diagnoses {
  const working = members.flatMap(({ links }) => links).filter(({ error }) =>
    error === null
  );
  for (const { name, links } of members) {
    for (const { to, port, address, error } of links) {
      const other = members.find(({ id }) => id === to);
      const isUp = (port === "Raft" ? other : other?.database) ||
        working.some((one) => one.to === to && one.port === port);
      if (error === null || !isUp) continue;
      const target = cluster.members.find(({ id }) => id === to)?.name;
      const place = splitHostPort(address);
      yield doctorProblem(
        name,
        `It can't reach ${port} on ${target} at ${address}: ${error}. Correct the firewall, or listen and advertise in [${port.toLowerCase()}] there, until this succeeds`,
        `nc -zv ${commandWord(place?.host ?? "HOST")} ${place?.port ?? "PORT"}`,
      );
    }
  }
}

/** Disks that are nearly full, or do not answer. */
export function* diagnoseDisks({ members }: ClusterFacts): Diagnoses {
  for (const { name, disks, database } of members) {
    // Directories on one disk get one finding.
    const told = new Set<string>();
    for (const { path, usage } of disks) {
      if (usage === null) {
        yield doctorWarning(
          name,
          `${path} is missing, or its disk does not answer`,
          `df -h ${commandWord(path)}`,
        );
        continue;
      }
      const share = usage.freeBytes / usage.sizeBytes;
      const free = `${wholeMegabytes(usage.freeBytes)} of ${
        wholeMegabytes(usage.sizeBytes)
      } free`;
      if (told.has(free)) continue;
      if (share < LOW_DISK_SHARE) {
        told.add(free);
        yield (share < FULL_DISK_SHARE ? doctorProblem : doctorWarning)(
          name,
          `${path} has ${free}. Enlarge the disk, or see what fills it`,
          `du -xh --max-depth=2 ${commandWord(`${path}/`)}`,
        );
      } else if (
        path.endsWith("/pg_wal") &&
        usage.freeBytes < (database?.maxWalBytes ?? 0)
      ) {
        yield doctorWarning(
          name,
          `${path} has ${free}, which is less than max_wal_size. Enlarge the disk, or`,
          "pgraft ctl config set max_wal_size=SIZE",
        );
      }
    }
  }
}

/** Clocks that differ by more than the network's delay explains. */
export function* diagnoseClocks({ cluster, members }: ClusterFacts): Diagnoses {
  const told = new Set<string>();
  for (const { id, name, links } of members) {
    for (const { to, clock } of links) {
      if (!clock || told.has(`${to} ${id}`)) continue;
      const distanceMs = Math.abs(clock.aheadMs);
      if (distanceMs - clock.roundTripMs / 2 <= MAX_CLOCK_OFFSET_MS) continue;
      told.add(`${id} ${to}`);
      const other = cluster.members.find((one) => one.id === to)?.name;
      const seconds = (distanceMs / 1000).toFixed(1);
      const side = clock.aheadMs > 0 ? "behind" : "ahead of";
      yield doctorWarning(
        name,
        `Its clock is ${seconds} s ${side} that of ${other}, so now() jumps at a failover. On both machines`,
        "timedatectl set-ntp true",
      );
    }
  }
}

function doubleParameter(parameter: string, now: number): string {
  return `pgraft ctl config set ${parameter}=${
    2 * now
  } && pgraft ctl restart --pending`;
}

/** Connections that are about to run out. */
export function* diagnoseConnections({ members }: ClusterFacts): Diagnoses {
  for (const { name, database } of members) {
    if (database === null) continue;
    const { connections, connectionLimit, maxConnections } = database;
    if (connections < BUSY_SHARE * connectionLimit) continue;
    yield (connections >= connectionLimit ? doctorProblem : doctorWarning)(
      name,
      `${connections} of ${connectionLimit} connections are in use`,
      doubleParameter("max_connections", maxConnections),
    );
  }
}

/** Open files, connections and slots that are about to run out. */
export function* diagnoseLimits(facts: ClusterFacts): Diagnoses {
  yield* diagnoseConnections(facts);
  for (const { name, maxOpenFiles, database } of facts.members) {
    const needed = Math.max(
      MIN_OPEN_FILES,
      FILES_PER_CONNECTION * (database?.maxConnections ?? 0),
    );
    if (maxOpenFiles !== null && maxOpenFiles < needed) {
      yield doctorWarning(
        name,
        `It may open only ${maxOpenFiles} files. Set LimitNOFILE to ${needed} or more`,
        "systemctl edit pgraft && systemctl restart pgraft",
      );
    }
    if (database === null) continue;
    const { slots, maxSlots } = database;
    if (slots.length >= BUSY_SHARE * maxSlots) {
      yield doctorWarning(
        name,
        `${slots.length} of ${maxSlots} replication slots are in use`,
        doubleParameter("max_replication_slots", maxSlots),
      );
    }
  }
}

/** Certificates that expire soon. */
export function* diagnoseExpiry({ members }: ClusterFacts): Diagnoses {
  for (const { name, nowMs, certificates } of members) {
    for (const { path, expiresAtMs } of certificates) {
      if (expiresAtMs - nowMs > EXPIRY_WARNING_DAYS * DAY_MS) continue;
      const when = `at ${new Date(expiresAtMs).toISOString()}`;
      const renew = `cp NEW_CERTIFICATE ${commandWord(path)}`;
      yield expiresAtMs <= nowMs
        ? doctorProblem(name, `${path} expired ${when}`, renew)
        : doctorWarning(name, `${path} expires ${when}`, renew);
    }
  }
}

/** Certificates that expire soon, and ports without one. */
export function* diagnoseCertificates(facts: ClusterFacts): Diagnoses {
  yield* diagnoseExpiry(facts);
  for (const { name, withoutTls } of facts.members) {
    if (withoutTls.length === 0) continue;
    const sections = withoutTls.map((one) => `[${one}]`).join(", ");
    yield doctorWarning(
      name,
      `Other machines reach it without TLS. Set tls_cert, tls_key and tls_ca in ${sections} in the order of docs/security.md, then`,
      "systemctl restart pgraft",
    );
  }
}
