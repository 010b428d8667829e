import { commandWord, formatRoundedBytes, nodeArgument, splitHostPort } from "../../../base/mod.ts";
import { endOfLifeWarning, EVERYBODY_MAP, syncRaceFixedIn } from "../../../pg/instance/mod.ts";
import { type HbaAddress, hidesRule, parseNamedHba } from "../../../pg/protocol/mod.ts";
import { findMisfit } from "../../ha/postgres/tuning.ts";
import type { LinkFacts } from "../measure/facts.ts";
import {
  asSuperuser,
  clientOptions,
  commandsFor,
  doubleParameter,
  EXPLAIN,
  KEEP_SIZE,
  queryOn,
  quoteRoleDefault,
  serverLog,
} from "./commands.ts";
import { BUSY_SHARE, type Facts, isServing, isUpgradePause, MB, memberOf } from "./facts.ts";
import { type Drafts, problem, type Rule, warning } from "./rule.ts";

const MIN_VOTERS = 3;
const MAX_CLOCK_OFFSET_MS = 1000;
const MIN_OPEN_FILES = 4096;
/** A routed session has two sockets, and the router has two ports. */
const FILES_PER_CONNECTION = 4;

/** With less memory, tuning would not even double the stock buffers. */
const MIN_TUNED_BYTES = 1024 * MB;
const TUNE = "pgraft ctl tune";
const HBA_MODEL = "'host DATABASE USER NETWORK scram-sha-256'";

/** Lasting advice about the setup, and what only the doctor's facts show. It does not count for the cluster's health. */
export const DOCTOR_RULES: readonly Rule[] = [{
  check: "members",
  *cluster({ members, service, sync, paused, candidates }): Drafts {
    if (service?.writable === false || sync?.degraded) return;
    // The other causes have findings of their own.
    const isLayoutAtFault = service?.code !== "protection_unknown" && !paused && candidates !== 0;
    if (members.filter(({ raft }) => raft !== "learner").length < MIN_VOTERS) {
      yield warning(
        "few_voters",
        "writes may stop if a node is lost",
        "There are fewer than three voters. Add a node or a witness",
        commandsFor(...members).grow,
      );
    } else if (
      service?.spare_nodes === 0 && isLayoutAtFault && members.every((one) => isServing(one) && !one.trouble)
    ) {
      yield warning("no_spare", "writes may stop if a node is lost", service.text, EXPLAIN);
    }
  },
}, {
  check: "reachability",
  *member({ name, links = [] }, facts): Drafts {
    const all = facts.members.flatMap((one) => one.links ?? []);
    for (const { to, port, address, error } of links) {
      const other = memberOf(facts, to);
      // A member or a PostgreSQL that is down has its own finding.
      const isUp = (port === "Raft" ? other?.links : other?.server) ||
        all.some((one) => one.to === to && one.port === port && one.error === null);
      if (error === null || !isUp) continue;
      const { host = "HOST", port: number = "PORT" } = splitHostPort(address) ?? {};
      yield problem(
        "unreachable",
        `${name} can't reach ${port} on ${other?.name}`,
        `At ${address}: ${error}. Correct the firewall, or listen and advertise in [${port.toLowerCase()}] there, until this succeeds`,
        `nc -zv ${commandWord(host)} ${number}`,
      );
    }
  },
}, {
  check: "versions",
  *member({ id, name, runs, version, postgresql_version: server }, facts): Drafts {
    const newestAgent = newestOf(facts, "version");
    if (version && version !== newestAgent) {
      yield warning(
        "old_pgraft",
        `pgraft on ${name} is behind`,
        `It runs pgraft ${version}, and another member ${newestAgent}. Install that, then:`,
        commandsFor({ name, runs }).restart,
      );
    }
    if (!server || isUpgradePause(facts) || id === facts.upgrade?.kept?.id) return;
    const [newest, fixedIn] = [newestOf(facts, "postgresql_version"), syncRaceFixedIn(server)];
    if (fixedIn !== null) {
      yield problem(
        "unsafe_postgresql",
        `PostgreSQL on ${name} has a known defect`,
        `PostgreSQL ${server} can lose acknowledged commits at its start. Install ${fixedIn} or later, then:`,
        `pgraft ctl restart ${nodeArgument(id, name)}`,
      );
    } else if (server !== newest) {
      yield warning(
        "old_postgresql",
        `PostgreSQL on ${name} is behind`,
        `It runs PostgreSQL ${server}, and another member ${newest}. Install that, then:`,
        `pgraft ctl restart ${nodeArgument(id, name)}`,
      );
    }
  },
  *cluster(facts): Drafts {
    const newest = newestOf(facts, "postgresql_version");
    const text = newest && endOfLifeWarning(parseInt(newest, 10));
    if (text) yield warning("end_of_life", "PostgreSQL needs an upgrade", text, "pgraft ctl upgrade --help");
  },
}, {
  // A directory is also missing before a clone, and the agent reports a disk that hangs.
  check: "disks",
  *member({ name, state, disks = [] }): Drafts {
    for (const { directory, path, usage } of disks) {
      if (usage || directory !== "node" && (state === "cloning" || state === "starting")) continue;
      yield warning(
        "disk_unknown",
        `a disk of ${name} can't be measured`,
        `${path} is missing, or its disk does not answer`,
        `df -h ${commandWord(path)}`,
      );
    }
  },
}, {
  check: "clocks",
  *member({ id, name, links = [] }, facts): Drafts {
    for (const link of links) {
      const { to, clock } = link;
      // A pair gets one finding.
      const isTold = to < id && memberOf(facts, to)?.links?.some((back) => back.to === id && isClockOff(back));
      if (!clock || !isClockOff(link) || isTold) continue;
      const offset = `${(Math.abs(clock.aheadMs) / 1000).toFixed(1)} s ${clock.aheadMs > 0 ? "behind" : "ahead of"}`;
      yield warning(
        "clock",
        `the clock of ${name} is ${offset} that of ${facts.nameOf(to)}`,
        "So now() jumps at a failover. On both machines",
        "timedatectl set-ntp true",
      );
    }
  },
}, {
  check: "limits",
  *member({ name, runs, maxOpenFiles, server }): Drafts {
    const needed = Math.max(MIN_OPEN_FILES, FILES_PER_CONNECTION * (server?.maxConnections ?? 0));
    if (maxOpenFiles && maxOpenFiles < needed) {
      const limit = runs === "systemd" || !runs ? "LimitNOFILE" : "its limit nofile";
      yield warning(
        "open_files",
        `${name} may run out of files`,
        `It may open only ${maxOpenFiles} files. Set ${limit} to ${needed} or more`,
        commandsFor({ name, runs }).files,
      );
    }
    if (!server || server.slots.length < BUSY_SHARE * server.maxSlots) return;
    yield warning(
      "slot_count",
      `replication slots run out on ${name}`,
      `${server.slots.length} of ${server.maxSlots} replication slots are in use`,
      doubleParameter("max_replication_slots", server.maxSlots),
    );
  },
}, {
  // A rule's text may hold a password, so findings only name it.
  check: "hba",
  *cluster({ hba }): Drafts {
    if (!hba) return;
    for (const { name } of hba.filter(({ rule }) => rule.startsWith(EVERYBODY_MAP))) {
      yield warning(
        "hba_trust",
        `the rule ${name} is unsafe`,
        "It lets every user of a member's machine in as the superuser",
        `pgraft ctl hba remove ${commandWord(name)}`,
      );
    }
    const rules = parseNamedHba(hba);
    if (rules.every(({ method }) => method === "reject")) {
      yield warning(
        "hba_closed",
        "clients can't log in",
        "No rule lets a client in over TCP",
        `pgraft ctl hba add NAME ${HBA_MODEL}`,
      );
    }
    for (const [at, rule] of rules.entries()) {
      const { name, type, address, method } = rule;
      const earlier = rules.slice(0, at).find((one) => hidesRule(one, rule));
      const unsafe = `the rule ${name} is unsafe`;
      const replace = `pgraft ctl config set ${commandWord(`hba.${name}`)}=${HBA_MODEL}`;
      if (earlier) {
        yield warning(
          "hba_unused",
          `the rule ${name} never applies`,
          `${earlier.name} comes first and matches all its clients`,
          `pgraft ctl hba remove ${commandWord(name)}`,
        );
      } else if (method === "trust") {
        yield isOwnMachine(address)
          ? warning("hba_trust", unsafe, "It lets every user of a member's machine in without a password", replace)
          : problem("hba_trust", unsafe, "It lets other machines in without a password", replace);
      } else if (method === "password" && type !== "hostssl") {
        yield warning("hba_password", unsafe, "It has passwords sent in clear text", replace);
      }
    }
  },
}, {
  check: "backups",
  *cluster({ backup, members }): Drafts {
    if (backup || !members.some(({ kind }) => kind === "data")) return;
    yield warning(
      "no_backups",
      "pgraft makes no backups",
      "Standbys repeat every mistake at once, so only a backup brings a dropped table back. Unless another tool makes them",
      "pgraft ctl backup setup TARGET",
    );
  },
}, {
  check: "settings",
  *cluster({ members }): Drafts {
    const least = Math.min(
      ...members.map(({ kind, machine }) => kind === "data" ? machine?.memoryBytes ?? 0 : Infinity),
    );
    if (least < MIN_TUNED_BYTES || !members.some(({ server }) => server?.sharedBuffers === "128MB")) return;
    yield warning(
      "stock_memory",
      "PostgreSQL is not sized to its machines",
      `shared_buffers has the stock 128 MB, and each member has ${formatRoundedBytes(least)} of memory or more`,
      TUNE,
    );
  },
  *member({ name, machine, server }): Drafts {
    const misfit = machine && server && findMisfit(machine, { shared_buffers: server.sharedBuffers });
    if (misfit) yield warning("small_machine", `${name} has too little memory`, `There, ${misfit.text}`, TUNE);
  },
}, {
  check: "certificates",
  *member({ name, runs, withoutTls = [] }): Drafts {
    if (withoutTls.length === 0) return;
    const sections = withoutTls.map((one) => `[${one}]`).join(", ");
    yield warning(
      "no_tls",
      `other machines reach ${name} without TLS`,
      `Set tls_cert, tls_key and tls_ca in ${sections} in the order of docs/guides/security.md, then:`,
      commandsFor({ name, runs }).restart,
    );
  },
}, {
  check: "slots",
  *member(member, facts): Drafts {
    const { name, server } = member;
    if (!server) return;
    const primary = memberOf(facts, facts.primary?.id);
    for (const slot of primary?.server?.slots ?? []) {
      if (!slot.isUsable || slot.type !== "logical") continue;
      const title = `the logical slot ${slot.name} is at risk on ${name}`;
      if (slot.isFailover) {
        if (server.slots.some((one) => one.name === slot.name && one.isUsable && one.isFailover)) continue;
        yield warning(
          "slot_copy",
          title,
          `The logical slot ${slot.name} has no usable copy here, and is lost if this node takes over. A new copy needs a reader that goes on reading`,
          serverLog(member),
        );
      } else if (member === primary && slot.isFailover === null) {
        yield warning(
          "slot_failover",
          title,
          "Before PostgreSQL 17 a change of primary loses every logical slot, and its reader must start over",
          "pgraft ctl upgrade --help",
        );
      } else if (member === primary) {
        const database = slot.database?.replaceAll(/['\\]/g, "\\$&");
        const target = commandWord(`dbname='${database}' replication=database`);
        yield warning(
          "slot_failover",
          title,
          `The logical slot ${slot.name} lacks failover = true, so a change of primary loses it. ` +
            `Set that option of its subscription, or stop its reader and run this ${asSuperuser(member)}`,
          `psql ${clientOptions(member)} -d ${target} -c 'ALTER_REPLICATION_SLOT "${slot.name}" (FAILOVER true)'`,
        );
      }
    }
  },
  *cluster({ members }): Drafts {
    if (!members.some(({ server }) => server?.isSlotWalUnlimited)) return;
    yield warning(
      "slot_unlimited",
      "slots keep WAL without a limit",
      "So a member that is down can fill the others' disks",
      KEEP_SIZE,
    );
  },
}, {
  check: "database",
  *member(member, { primary }): Drafts {
    if (member.id !== primary?.id) return;
    for (const who of member.weakCommits?.map(quoteRoleDefault) ?? []) {
      yield warning(
        "weak_commits",
        `synchronous_commit is lowered for ${who}`,
        `So a failover may lose those commits. Run this ${asSuperuser(member)}`,
        `${queryOn(member)} ${commandWord(`alter role ${who} reset synchronous_commit`)}`,
      );
    }
  },
}, {
  check: "sessions",
  *cluster({ risks }): Drafts {
    if (!risks) return;
    for (const { database, reason, text } of risks.obstacles) {
      yield warning(
        "sessions_end",
        `a switchover ends every session of the database ${database}`,
        `It ${text}. If that is needless, declare it`,
        reason === "computed_setting"
          ? "pgraft ctl config set pgraft.session_settings=NAMES pgraft.session_settings_complete=on"
          : "pgraft ctl config set pgraft.stateless=NAMES",
      );
    }
    for (const { database, relation, bytes, cache } of risks.unlogged) {
      if (cache) continue;
      yield warning(
        "unlogged",
        `${relation} in the database ${database} is unlogged`,
        `It has ${formatRoundedBytes(bytes)}. A change of primary empties it, ` +
          "and ends the sessions that could use it. Make it logged, or if it is a cache, say so",
        "pgraft ctl config set pgraft.unlogged_caches=NAMES",
      );
    }
    const skipped = risks.unexamined.map(({ database }) => database);
    if (risks.next) skipped.push(`those from ${risks.next} on`);
    if (skipped.length === 0) return;
    yield warning(
      "unexamined",
      "some databases were not examined",
      skipped.join(", "),
      "pgraft ctl switchover --dry-run",
    );
  },
}];

/** Whether two clocks differ by more than the network's delay explains. */
function isClockOff({ clock }: LinkFacts): boolean {
  return clock !== undefined && Math.abs(clock.aheadMs) - clock.roundTripMs / 2 > MAX_CLOCK_OFFSET_MS;
}

function isOwnMachine(address: HbaAddress): boolean {
  if (address.kind !== "network") return address.kind === "samehost";
  const { address: bytes, mask } = address;
  const loopback = bytes.length === 4 ? [127] : [...new Uint8Array(15), 1];
  return loopback.every((byte, at) => bytes[at] === byte && mask[at] === 255);
}

function newestOf({ members }: Facts, field: "version" | "postgresql_version"): string | undefined {
  return members.flatMap((one) => one[field] ?? []).sort((a, b) => b.localeCompare(a, "en", { numeric: true }))[0];
}
