/**
 * Finds what prevents an adoption in the source or on the command line. Each blocker is a message that ends with its
 * fix. The members' machines are checked in `member/member_checks.ts`.
 *
 * An adoption puts an existing database, the source, under pgraft's management. The source is a Patroni cluster, a
 * server on this machine, or a remote server that the members replicate until the cut-over to the new cluster.
 *
 * @module
 */
import { formatHostPort, isUnspecified, parseHostPort } from "../../base/mod.ts";
import { listenHostFor } from "../members/local/init_settings.ts";
import type { SettingTexts } from "../platform/config/setting_texts.ts";
import { carryParameters, carryRules } from "./carry_over.ts";
import type { Source } from "./messages.ts";
import type { AdoptionRequest, InspectedMember } from "./request.ts";

/** Settings that the operator may not override: they differ between members, or the steps' safety depends on them. */
const RESERVED_SETTINGS = [
  "node.id",
  "cluster.members",
  "cluster.join",
  "cluster.adopt",
  "raft.auto_tls",
  "postgresql.managed",
];
/** Whole families of such settings. */
const RESERVED_FAMILIES = {
  clusterFiles: /^cluster\.\w+_file$/,
  raftTlsExceptNames: /^raft\.tls_(?!names)\w+$/,
  advertisedAddresses: /^\w+\.advertise$/,
};
/** The settings that the adoption derives from each kind of source. */
const RESERVED_BY_SOURCE: Readonly<Record<Source["kind"], readonly string[]>> = {
  patroni: ["node.name", "postgresql.data_dir", "postgresql.os_user", "postgresql.superuser"],
  local: ["postgresql.os_user", "postgresql.bin_dir"],
  remote: ["node.name"],
};

function isReserved(setting: string, source: Source["kind"]): boolean {
  if (RESERVED_SETTINGS.includes(setting) || RESERVED_BY_SOURCE[source].includes(setting)) return true;
  return Object.values(RESERVED_FAMILIES).some((family) => family.test(setting));
}

/** Checks that the standbys can still reach PostgreSQL. A mistake would show only after the point of no return. */
function listenProblems({ node, host }: InspectedMember, overrides: SettingTexts): string[] {
  const setting = "postgresql.listen";
  const current = parseHostPort(node.settings[setting] ?? "");
  const future = parseHostPort(overrides[setting] ?? node.settings[setting] ?? "");
  // This check only compares two valid addresses. It does not validate the setting.
  if (!current || !future) return [];

  const keepsHost = future.host === current.host && !isUnspecified(current.host);
  const usesDefaultHost = future.host === listenHostFor(host);
  const staysReachable = future.port === current.port && (keepsHost || usesDefaultHost);
  if (staysReachable) return [];

  const listen = formatHostPort({ ...current, host: listenHostFor(host) });
  return [
    `PostgreSQL would not listen on the address that the other nodes connect to. Specify --postgresql-listen ${listen}`,
  ];
}

/** Checks that a member of a Patroni cluster agrees with the primary. */
function patroniProblems(member: InspectedMember, primary: InspectedMember, overrides: SettingTexts): string[] {
  const problems = listenProblems(member, overrides);
  const hasSameDatabase = member.server.systemId === primary.server.systemId;
  const hasSameMemberCount = member.members.length === primary.members.length;
  if (!hasSameDatabase || !hasSameMemberCount) {
    problems.push(
      `The system identifier or Patroni member list differs from that of ${primary.name}. Check patronictl list`,
    );
  }

  const actual = carryParameters("patroni", member.server);
  const expected = carryParameters("patroni", primary.server);
  for (const name of Object.keys({ ...actual, ...expected })) {
    if (actual[name] === expected[name] || name in overrides) continue;
    problems.push(
      `${name} differs from the value on the primary, but must be the same on all nodes. Specify --set ${name}=VALUE`,
    );
  }
  return problems;
}

/** Checks that a remote source has a slot and two WAL senders to spare for each replica, as pg_basebackup needs. */
function capacityProblems({ server }: InspectedMember, replicas: number): string[] {
  const { running, slots, senders } = server;
  const minimums = { max_replication_slots: slots.length + replicas, max_wal_senders: senders + 2 * replicas };
  return Object.entries(minimums)
    .filter(([name, minimum]) => Number(running[name]?.value) < minimum)
    .map(([name, minimum]) =>
      `Cloning requires ${name} = ${minimum} or higher on the source server. Increase it and restart the source server`
    );
}

/** Lists the blockers in the command line and in what the members have reported about the source. */
export function listBlockers(
  primary: InspectedMember,
  members: readonly InspectedMember[],
  request: AdoptionRequest,
): string[] {
  const { server } = primary;
  const { kind } = primary.source;
  const { overrides } = request;
  const blockers = Object.keys(overrides)
    .filter((name) => isReserved(name, kind))
    .map((name) => `${name} is set by pgraft adopt and cannot be overridden. Remove the option`);

  if (kind === "patroni") {
    for (const member of members) {
      const problems = [...member.problems, ...member.server.problems, ...patroniProblems(member, primary, overrides)];
      blockers.push(...problems.map((problem) => `${member.name}: ${problem}`));
    }
  } else {
    blockers.push(...primary.problems, ...server.problems);
  }

  for (const note of carryRules(server, overrides).notes) {
    blockers.push(`${note}. Change the rule, or specify all rules with --set postgresql.hba.NAME=RULE`);
  }

  if (kind === "remote") {
    // When the checks are repeated before the cut-over, the replicas already have their slots and senders.
    const isFirstCheck = request.attempt === undefined;
    if (isFirstCheck) blockers.push(...capacityProblems(primary, members.length));
    const retainsUnlimitedWal = server.running["max_slot_wal_keep_size"]?.value === "-1";
    if (retainsUnlimitedWal && !request.accepted.includes("max_slot_wal_keep_size")) {
      blockers.push(
        "If a node stops streaming, its replication slot can fill the source server's disk with WAL. " +
          "Set max_slot_wal_keep_size on the source server, or specify --accept max_slot_wal_keep_size",
      );
    }
  }
  return blockers;
}
