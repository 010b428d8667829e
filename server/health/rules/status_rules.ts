import { commandWord, formatRoundedBytes, nodeArgument } from "../../../base/mod.ts";
import { slotName } from "../../../pg/cluster/mod.ts";
import { isFixedAtStart, ownedReason } from "../../../pg/instance/mod.ts";
import { ASYNCHRONOUS_DETAIL } from "../../ha/messages/asynchronous_mode.ts";
import { describeDamage, describeEpochEnd, describeLoss } from "../../ha/messages/history.ts";
import { ANALYSIS_ADVICE, describeLastEvent } from "../../ha/messages/upgrade.ts";
import { isMemberSilent } from "../../ha/schemas.ts";
import { recoveryCommand } from "../../ha/availability/service.ts";
import type { Disk } from "../measure/facts.ts";
import { senderTo } from "../measure/server_facts.ts";
import { bytesBehind } from "../status.ts";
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
import {
  BUSY_SHARE,
  type Facts,
  isServing,
  isUpgradePause,
  lacksMeasurement,
  MB,
  type MemberFacts,
  memberOf,
} from "./facts.ts";
import { type Cause, drafter, type Drafts, notice, problem, type Rule, warning, WRITES_STOP } from "./rule.ts";
import { isComingUp } from "./work.ts";

const DAY_MS = 86_400_000;
const MAX_SITE_LAG_SECONDS = 30;
/** A standby lags if it is one WAL segment behind, or this long. */
const MAX_LAG_BYTES = 16 * MB;
const MAX_LAG_MS = 10_000;
const LOW_DISK_SHARE = 0.15;
const FULL_DISK_SHARE = 0.05;
/** A disk is full if it has no room for another WAL segment. */
const FULL_DISK_BYTES = 16 * MB;
/** A node is short of processor time from such a wait on. A quota that is used up confirms a shorter one. */
const CPU_WAIT_MS = { throttled: 250, otherwise: 1000 };
const EXPIRY_WARNING_DAYS = 14;
/** About half of the age at which PostgreSQL refuses writes. */
const MAX_XID_AGE = 1_000_000_000;
/** Whoever comes to work learns of the night's failover. */
const FAILOVER_SHOWN_MS = DAY_MS;
const PLANNED_REASONS = ["bootstrap", "switchover", "requested", "restart", "upgrade"];
const NO_COPY = "It is no copy to count on until it streams";
const HISTORY = "pgraft ctl history";
const FINISH = "pgraft ctl upgrade finish";
const BACKUP_LIST = "pgraft ctl backup list";

/** The rules that decide a cluster's health. Within a severity, findings keep this order. */
export const STATUS_RULES: readonly Rule[] = [{
  check: "members",
  *cluster(facts): Drafts {
    const { service, sync, members, candidates, primary } = facts;
    const standbys = members.filter(({ id, kind }) => kind === "data" && id !== primary?.id);
    const tagged = memberToUntag(facts);
    if (facts.isRemoved) {
      yield problem(
        "no_majority",
        "this node is no member any more",
        facts.hasUnsavedCommits
          ? "Delete nothing here: docs/disasters/lost-site.md says how to save its commits and bring it back"
          : "Ask a member. On this machine, pgraft rejoin makes it a new member, and pgraft wipe deletes its data",
        "pgraft ctl --api MEMBER status",
      );
    } else if (lacksMajority(facts)) {
      const missing = members.filter(isMemberSilent).map(({ name }) => name).join(", ");
      yield problem(
        "no_majority",
        "there is no majority",
        `Start ${missing || "the others"}, or mend the network. Waiting loses no commit. ` +
          "If they run and only this node is cut off, they may take writes: open their pages. " +
          `If they are lost for good, ${recoveryCommand(facts)} goes on without them, and can lose commits`,
        missing ? commandsFor(...members.filter(isMemberSilent)).start : EXPLAIN,
      );
    } else if (service ? !service.writable : members.some(({ kind }) => kind === "data")) {
      yield problem(
        "not_writable",
        "clients can't write",
        [service?.text ?? "There is no database yet", facts.serviceHint].filter(Boolean).join(". "),
        EXPLAIN,
        [...whyNotWritable(facts), ...isUpgradePause(facts) ? [["upgrade"] as const] : []],
      );
    } else if (sync?.degraded && tagged) {
      yield problem(
        "degraded",
        "commits wait for no standby",
        "New commits are only on the primary's disk, because the tags nosync and cascade_from leave fewer than two members that count",
        `pgraft ctl nodes tags ${nodeArgument(tagged.id, tagged.name)} nosync=false cascade_from=none`,
      );
    } else if (sync?.degraded) {
      yield problem(
        "degraded",
        "commits wait for no standby",
        "New commits are only on the primary's disk until a standby is back",
        EXPLAIN,
        standbys.flatMap(outageOf),
      );
    } else if (candidates === 0) {
      yield warning(
        "no_candidate",
        "no standby may become the primary",
        "Each is down, in maintenance or tagged nofailover, so a primary that is lost is not replaced",
        EXPLAIN,
        standbys.filter(({ maintenance, tags }) => !maintenance && !tags.nofailover).flatMap(outageOf),
      );
    } else if (
      service?.code === "unprotected" && facts.serviceHint && members.every((one) => isServing(one) && !one.trouble)
    ) {
      // A node that is down or has a problem has its own finding.
      yield notice("unprotected", "the cluster is not fault tolerant", facts.serviceHint, EXPLAIN);
    }
  },
}, {
  check: "members",
  *cluster({ layout, service, members }): Drafts {
    if (!layout || !service?.writable) return;
    const { survive, zones, sites } = layout;
    if (zones?.degraded) {
      yield problem(
        "one_zone",
        "commits are in one zone only",
        `They would be lost with the primary's zone. ${zones.text}`,
        EXPLAIN,
      );
    } else if (survive === "zone" && zones?.survives === false) {
      yield warning("zones", "writes may stop if a zone is lost", zones.text, EXPLAIN);
    }
    for (const { name, behind_seconds: seconds, members: ids } of sites.filter(({ active }) => !active)) {
      const own = members.filter(({ id }) => ids.includes(id));
      if (own.some(({ raft }) => raft !== "learner")) {
        yield warning(
          "site_votes",
          `site ${name} still votes`,
          "A cut of the link may stop writes. The votes move once all members of the primary's site are up",
          "pgraft ctl status --wide",
        );
      }
      if (seconds !== null && seconds <= MAX_SITE_LAG_SECONDS) continue;
      yield warning(
        "site_behind",
        `site ${name} is ${seconds === null ? "not known to be current" : `${seconds} s behind`}`,
        "It would lack the latest commits after a disaster. Check its data members, and the link",
        "pgraft ctl status --wide",
        own.flatMap(outageOf),
      );
    }
  },
}, {
  check: "disks",
  *member(member, { primary }): Drafts {
    const { id, name, disks = [], server } = member;
    // Such a standby never gets to the record that would free the space.
    const isStuck = primary !== null && primary.id !== id && !["cloning", "streaming"].includes(member.state);
    // Directories on one disk get one finding.
    const told = new Set<string>();
    for (const disk of disks) {
      const { path, usage } = disk;
      if (usage === null) continue;
      const { freeBytes, sizeBytes } = usage;
      const free = `${megabytes(freeBytes)} of ${megabytes(sizeBytes)} free`;
      if (told.has(free)) continue;
      const isFull = isDiskFull(member, disk);
      const title = `a disk of ${name} ${isFull ? "is full" : "runs out of space"}`;
      const text = `A full disk stops the node. Never delete files in pg_wal. ${path} has ${free}`;
      if (isStuck && disks.some((one) => one.directory !== "node" && isDiskFull(member, one)) && isFull) {
        told.add(free);
        yield problem(
          "disk",
          title,
          `${text}. Enlarge the disk. Or, if the primary's data fits on it, delete this copy and clone it anew`,
          `pgraft ctl nodes reinit ${nodeArgument(id, name)} --discard`,
        );
      } else if (isFull || freeBytes < LOW_DISK_SHARE * sizeBytes) {
        told.add(free);
        const advice = isFull && freeBytes >= FULL_DISK_BYTES
          ? "It refuses writes all the same: check its quota and its inodes"
          : "Enlarge the disk";
        yield (isFull || freeBytes < FULL_DISK_SHARE * sizeBytes ? problem : warning)(
          "disk",
          title,
          `${text}. ${advice}, or see what fills it`,
          `du -xh --max-depth=2 ${commandWord(`${path}/`)}`,
        );
      } else if (path.endsWith("/pg_wal") && freeBytes < (server?.maxWalBytes ?? 0)) {
        yield warning(
          "disk",
          title,
          `${text}, which is less than max_wal_size. Enlarge the disk, or lower that`,
          "pgraft ctl config set max_wal_size=SIZE",
        );
      }
    }
  },
}, {
  check: "database",
  *member(member, { primary }): Drafts {
    const { id, server } = member;
    // The standbys have the same catalog.
    if (!server || id !== primary?.id) return;
    if (server.readOnlyFile) {
      const text = `Writes fail, because ${server.readOnlyFile} turns default_transaction_read_only on`;
      const remedy = "pgraft ctl config set default_transaction_read_only=off";
      yield problem("read_only", `the primary ${member.name} is read-only`, text, remedy);
    }
    if (server.oldestXidAge > MAX_XID_AGE) {
      yield problem(
        "wraparound",
        "transaction IDs run out",
        `Vacuum does not keep up. The oldest transaction ID has the age ${server.oldestXidAge}; ` +
          `near 2 billion PostgreSQL refuses writes. Run this ${asSuperuser(member)}`,
        `vacuumdb ${clientOptions(member)} --all`,
      );
    }
    if (server.isArchiveFailing) {
      yield problem(
        "archive_command",
        "archive_command fails",
        "Its archive lacks the newest commits. Archiving fails or hangs, so WAL piles up",
        serverLog(member),
      );
    }
    for (const { name, database } of member.failingSubscriptions ?? []) {
      yield problem(
        "subscription",
        `the subscription ${name} fails`,
        `The database ${database} falls behind its publisher, where WAL piles up. The server's log says why`,
        serverLog(member),
      );
    }
  },
}, {
  check: "database",
  *member(member, { primary }): Drafts {
    const { id, server } = member;
    if (!server || id !== primary?.id) return;
    const hidden = (who: string, how: string, command: string) =>
      warning(
        "hidden_warnings",
        `client_min_messages hides warnings from ${who}`,
        `A commit whose wait for standbys is cancelled then looks like a safe one, and a failover may lose it. ${how}`,
        command,
      );
    if (server.hidesWarnings) {
      yield hidden("all sessions", "Lower it", "pgraft ctl config set client_min_messages=warning");
    }
    for (const who of server.hiddenWarnings.map(quoteRoleDefault)) {
      const reset = commandWord(`alter role ${who} reset client_min_messages`);
      yield hidden(who, `Run this ${asSuperuser(member)}`, `${queryOn(member)} ${reset}`);
    }
  },
}, {
  check: "limits",
  *member({ name, server }): Drafts {
    if (!server) return;
    const { connections, connectionLimit, maxConnections } = server;
    if (connections < BUSY_SHARE * connectionLimit) return;
    yield (connections >= connectionLimit ? problem : warning)(
      "connections",
      `connections run out on ${name}`,
      `At the limit, new clients are refused. ${connections} of ${connectionLimit} connections are in use`,
      doubleParameter("max_connections", maxConnections),
    );
  },
  *cluster({ keys: { bytes, quotaBytes } }): Drafts {
    if (bytes <= BUSY_SHARE * quotaBytes) return;
    yield warning(
      "kv_quota",
      "the keys have nearly reached their quota",
      "At the quota, writes of keys are refused. " +
        `They take ${formatRoundedBytes(bytes)} of ${formatRoundedBytes(quotaBytes)}. Delete some, or:`,
      "pgraft ctl config set kv_quota=SIZE",
    );
  },
}, {
  check: "limits",
  *member(member): Drafts {
    const { id, name, cpuWaitMs = 0, throttledAtCores: cores } = member;
    if (isMemberSilent(member) || cpuWaitMs < CPU_WAIT_MS[cores ? "throttled" : "otherwise"]) return;
    const remedy = cores
      ? `It uses up its CPU limit of ${cores} cores: raise the limit`
      : `Give it more processors${member.runs === "kubernetes" ? " with a higher CPU request" : ""}`;
    yield warning(
      "cpu",
      `${name} is short of processor time`,
      `Its processes wait up to ${cpuWaitMs} ms for a processor. ${remedy}, or find the statements that keep it busy`,
      `pgraft ctl session list ${nodeArgument(id, name)}`,
    );
  },
}, {
  check: "slots",
  *member(member, { primary, members }): Drafts {
    const title = `a replication slot on ${member.name} holds WAL back`;
    const danger = "That WAL takes disk space. If you drop a slot, its reader must start over";
    for (const slot of member.server?.slots ?? []) {
      const { name, managed, active } = slot;
      // Nobody reads a copy, and only PostgreSQL can drop it.
      if (slot.isCopy) continue;
      // Only on the primary does a member need its slot while it is not connected.
      if (managed && !active && member.id !== primary?.id) continue;
      const readers = members.filter(({ id }) => slotName(id) === name);
      const keeps = `keeps ${megabytes(slot.retained_bytes)} of WAL`;
      // PostgreSQL allows only letters, digits and underscores in the name.
      const drop = `${queryOn(member)} "select pg_drop_replication_slot('${name}')"`;
      if (slot.wal_status === "lost") {
        yield problem(
          "slot_lost",
          `a replication slot on ${member.name} is lost`,
          `The slot ${name} has lost WAL that its reader needs${managed ? "" : `. Drop it ${asSuperuser(member)}`}`,
          managed ? KEEP_SIZE : drop,
          readers.flatMap(outageOf),
        );
      } else if (!managed && !active) {
        yield warning(
          "slot",
          title,
          `${danger}. Nobody reads the slot ${name}, which ${keeps}. ` +
            `If its reader is gone for good, run this ${asSuperuser(member)}`,
          drop,
        );
      } else if (slot.retained_bytes > (slot.safe_bytes ?? Infinity)) {
        yield warning(
          "slot",
          title,
          `${danger}. The slot ${name} ${keeps}, more than half of what it may. Let its reader catch up, or:`,
          KEEP_SIZE,
          readers.flatMap((one) => [...outageOf(one), ["lag", one.id]]),
        );
      }
    }
  },
}, {
  check: "hba",
  *cluster({ unroutable = [] }): Drafts {
    const rule = unroutable.find(({ commands }) => commands.length > 0) ?? unroutable[0];
    if (!rule) return;
    yield warning(
      "hba_routers",
      `routers reject the clients of pg_hba rule ${rule.name}`,
      "The rules must also admit each router, with the same method. Replace trust and ident with passwords; client certificates need passthrough. See docs/guides/router.md",
      rule.commands.join(" && ") || "pgraft ctl hba list",
    );
  },
}, {
  check: "members",
  *cluster({ isSecretExposed }): Drafts {
    if (!isSecretExposed) return;
    yield warning(
      "secret_exposed",
      "a former member may know the cluster secret",
      "The secret is still valid after a removal, replacement or restore. " +
        "Rotate it, and store the new one in secret_file, PGRAFT_SECRET or the chart's Secret",
      "pgraft ctl secret rotate",
    );
  },
}, {
  check: "certificates",
  *cluster({ nowMs, expiringTokens = [] }): Drafts {
    const due = expiringTokens.flatMap(({ name, expiresAtMs }) => {
      const days = (expiresAtMs - nowMs) / DAY_MS;
      return days > EXPIRY_WARNING_DAYS ? [] : `${name} ${describeExpiry(days)}`;
    });
    if (due.length === 0) return;
    yield warning(
      "token_expiry",
      `the token ${due.join(", ")}`,
      "A standalone router terminates its sessions when its token expires, and other clients are rejected. " +
        `Replace and then revoke each token that expires within ${EXPIRY_WARNING_DAYS} days`,
      "pgraft ctl token list",
    );
  },
  *member({ name, nowMs = 0, certificates = [] }): Drafts {
    // Several servers may share a file.
    const distinct = new Map(certificates.map((one) => [`${one.path} ${one.expiresAtMs}`, one]));
    for (const { server, path, expiresAtMs } of distinct.values()) {
      const owner = server === "router" ? "a standalone router" : name;
      const days = (expiresAtMs - nowMs) / DAY_MS;
      if (days > EXPIRY_WARNING_DAYS) continue;
      const expires = days > 0 ? "expires" : "expired";
      yield (days > 0 ? warning : problem)(
        days < 1 ? "certificate_ends" : "certificate",
        `a certificate of ${owner} ${describeExpiry(days)}`,
        "New connections fail once it has expired, which can stop routers and failover. Replace it and its key; that needs no restart. " +
          `${path} ${expires} at ${new Date(expiresAtMs).toISOString()}`,
        `cp NEW_CERTIFICATE ${commandWord(path)}`,
      );
    }
  },
}, {
  check: "members",
  *member(member, facts): Drafts {
    const { id, name, kind, role, state, trouble, failure } = member;
    if (isMemberSilent(member)) {
      // Without a majority, one finding names all missing nodes.
      if (lacksMajority(facts)) return;
      yield problem(
        "silent",
        `pgraft on ${name} does not answer`,
        failure ?? "Check its machine and its network, and start pgraft there",
        commandsFor(member).start,
      );
    } else if (isUpgradePause(facts) && state !== "failed") {
      return;
    } else if (id === facts.upgrade?.kept?.id && state !== "failed") {
      yield warning(
        "upgrade_kept",
        `${name} is kept on PostgreSQL ${facts.upgrade.formerMajor}`,
        "It confirms no commits, serves no reads and can't take over. pgraft ctl upgrade rollback returns to it, " +
          "and discards all commits since the upgrade. Do that, or:",
        FINISH,
      );
    } else if (member.isKeptStopped && state === "stopped") {
      yield problem(
        "server",
        `an operator has stopped the server of ${name}`,
        "It counts as lost until you start it",
        `pgraft ctl nodes start ${nodeArgument(id, name)}`,
      );
    } else if (trouble || !isServing(member) || kind === "data" && role !== "primary" && state !== "streaming") {
      const how = isServing(member)
        ? isComingUp(member) ? "is starting" : "is in trouble"
        : `${state === "failed" ? "has" : "is"} ${state}`;
      yield problem(
        "server",
        `the server of ${name} ${how}`,
        isComingUp(member)
          ? `${trouble ? `${trouble}. ` : ""}That is normal for a while after a join, a start or a failover. ${NO_COPY}`
          : trouble ?? NO_COPY,
        serverLog(member),
        [...whyNotServing(member, facts), ...member.trouble_code === "unanswered" ? [["cpu", id] as const] : []],
      );
    } else if (failure || lacksMeasurement(member, facts)) {
      // What could not be checked must not count as healthy.
      const why = failure ?? "No whole measurement has arrived yet";
      const isPending = !failure && (member.disks ?? []).every(({ usage }) => usage);
      const draft = problem(
        "unmeasured",
        `the state of ${name} is unknown`,
        `It can't be measured, so a full disk or a lock there may not be shown. ${why}`,
        `pgraft ctl session list ${nodeArgument(id, name)}`,
        [["disk_unknown", id], ["cpu", id], ...fullDiskOf(member), ...id === facts.primary?.id ? WRITES_STOP : []],
      );
      yield isPending ? { ...draft, is_work: true } : draft;
    }
  },
}, {
  check: "settings",
  *member(member, { members }): Drafts {
    const { id, name, config, role_change: hook, maintenance, isKeptStopped, lackingExtensions = [] } = member;
    for (const [database, lacking] of Map.groupBy(lackingExtensions, (one) => one.database)) {
      yield problem(
        "extension",
        `${name} lacks the files of ${lacking.map((one) => one.name).join(", ")}`,
        `In the database ${database}, statements that need them fail on ${name}, also as the primary. Install the same packages on every member`,
        `pgraft ctl extension list --database ${commandWord(database)}`,
      );
    }
    for (const { name: database, error } of member.failedDatabases ?? []) {
      yield problem(
        "database_unavailable",
        `the database ${database} cannot be opened on ${name}`,
        `PostgreSQL reports: ${error}. Failover does not take this into account. The server log has the details`,
        serverLog(member),
      );
    }
    const [other, ...more] = member.server?.otherCollations ?? [];
    if (other) {
      yield problem(
        "collation",
        `${name} may sort text in another order than the indexes have`,
        `The collation of ${[other, ...more].map((one) => one.database).join(", ")} has version ${other.recorded}, ` +
          `and ${name} has ${other.here}. Queries there can give wrong answers. Give all members the same release of ` +
          "the operating system. If they have it, REINDEX each database, and ALTER DATABASE … REFRESH COLLATION VERSION",
        `pgraft ctl nodes tags ${nodeArgument(id, name)} nofailover=true`,
      );
    }
    for (const parameter of member.server?.disabled ?? []) {
      yield warning(
        "alter_system_disabled",
        `PostgreSQL on ${name} could not use a value of ALTER SYSTEM`,
        `So pgraft has made the line of ${parameter} a comment in postgresql.auto.conf; ` +
          `pgraft ctl logs ${nodeArgument(id, name)} says why. Set a right value with pgraft ctl config set. ` +
          `To remove the comment, run this ${asSuperuser(member)}`,
        `${queryOn(member)} "alter system reset ${parameter}"`,
      );
    }
    if (config?.fault) {
      yield problem(
        "config",
        `the server of ${name} refuses the configuration`,
        config.fault,
        "pgraft ctl config rollback VERSION",
        members.filter((one) => one.config?.fault === config.fault).map((one) => ["config", one.id]),
      );
    }
    if (hook?.trouble) {
      yield problem(
        "role_hook",
        `the role hook of ${name} has failed`,
        `on_role_change for ${hook.role} ${hook.trouble}`,
        `pgraft ctl logs ${nodeArgument(id, name)}`,
      );
    }
    if (member.leaving) {
      yield warning(
        "leaving",
        `${name} is being removed`,
        "It leaves the sync rule, and then gets no more WAL. If the command was interrupted, run it again",
        `pgraft ctl nodes remove ${nodeArgument(id, name)}`,
      );
    }
    if (maintenance) {
      yield notice(
        "maintenance",
        `maintenance is on for ${name}`,
        "It gets no clients, and is never promoted",
        isKeptStopped
          ? `pgraft ctl nodes start ${nodeArgument(id, name)}`
          : `pgraft ctl nodes maintenance ${nodeArgument(id, name)} off`,
        isKeptStopped ? [["server", id]] : [],
      );
    }
  },
}, {
  check: "sessions",
  *member(member): Drafts {
    if (member.routerLacksCertificate && member.server?.hasSsl) {
      yield problem(
        "router_tls",
        `the router on ${member.name} rejects TLS clients`,
        "PostgreSQL has ssl on, but the router has no certificate. Set auto_tls, or tls_cert, tls_key and tls_ca, in [postgresql], and restart pgraft",
        commandsFor(member).restart,
      );
    }
    if (!member.isRouterHung) return;
    yield problem(
      "router_hung",
      `a thread of the router on ${member.name} hangs`,
      "Its sessions get no answer, and keep their locks. Restart pgraft there, which ends that router's sessions",
      commandsFor(member).restart,
    );
  },
}, {
  check: "sessions",
  *member({ id, name, locks, nowMs = 0 }): Drafts {
    if (!locks) return;
    const { sessions, longestMs, database, holder, holderState } = locks;
    const activity = holderState ?? "running";
    const who = holder
      ? `Session ${holder} holds the lock, and is ${activity}. Terminating it rolls its transaction back`
      : "A prepared transaction or the replay holds the lock";
    const waits = sessions === 1 ? "One session waits" : `${sessions} sessions wait`;
    yield {
      ...warning(
        "locks",
        `statements on ${name} are blocked by a lock`,
        `${waits}${database ? ` in the database ${database}` : ""}. ${who}`,
        holder
          ? `pgraft ctl session terminate ${nodeArgument(id, name)} ${holder}`
          : `pgraft ctl session list ${nodeArgument(id, name)}`,
      ),
      since_ms: nowMs - longestMs,
    };
  },
}, {
  check: "members",
  *member(member, facts): Drafts {
    const { id, name, upstream_id: upstream } = member;
    const bytes = bytesBehind(member) ?? 0;
    const source = memberOf(facts, upstream);
    const lagMs = senderTo(id, source?.server)?.replayLagMs ?? 0;
    if (bytes < MAX_LAG_BYTES && (bytes === 0 || lagMs < MAX_LAG_MS)) return;
    const time = lagMs < 1000 ? "" : ` and ${Math.round(lagMs / 1000)} s`;
    const [code, cause] = (member.replay_lag_bytes ?? 0) > (member.lag_bytes ?? 0)
      ? [
        "replay_lag",
        "It has the WAL, but does not replay it fast enough: look for a long query, a paused replay or a slow disk there",
      ]
      : ["lag", "The WAL does not arrive fast enough: check its network and its disk"];
    yield warning(
      code,
      `the standby ${name} lags`,
      `It is ${formatRoundedBytes(bytes)}${time} behind, so reads there give old data. ${cause}`,
      `pgraft ctl session list ${nodeArgument(id, name)}`,
      [
        ...outageOf(member),
        ...code === "lag" && source?.role === "standby" ? [...outageOf(source), ["lag", source.id] as const] : [],
      ],
    );
  },
}, {
  check: "backups",
  *cluster(facts): Drafts {
    const { backupProblems, backupJob, primary } = facts;
    for (const { severity, code, title, text } of backupProblems) {
      const meanwhile = code === "backup_upload" && primary
        ? `. ${facts.nameOf(primary.id)} uploads it, and the members keep it on their disks meanwhile`
        : "";
      const command = code === "backup_target" ? "pgraft ctl backup setup TARGET" : BACKUP_LIST;
      yield drafter(severity)(code, title, text + meanwhile, command, code === "backup_behind" ? WRITES_STOP : []);
    }
    if (backupJob === null) return;
    yield notice(
      "backup_job",
      `a ${backupJob.kind === "test" ? "test restore" : "backup"} is under way`,
      backupJob.text || "It waits for a member",
      BACKUP_LIST,
    );
  },
}, {
  check: "changes",
  *cluster(facts): Drafts {
    const recent = facts.history.filter(({ grantedAtMs }) =>
      grantedAtMs !== null && facts.nowMs - grantedAtMs < FAILOVER_SHOWN_MS
    );
    // A later change that lost nothing must not hide one that may have.
    const record = recent.findLast(({ possibleLoss }) => possibleLoss) ??
      recent.findLast(({ reason, openedAtMs }) => openedAtMs !== null && !PLANNED_REASONS.includes(reason));
    if (!record) return;
    const { from, to, detail, gapMs, possibleLoss, kind } = record;
    if (kind === "forced" && facts.members.filter((one) => one.kind === "data").length === 1) {
      yield warning(
        "one_copy",
        "the data exists only once",
        "Bring each lost node back: make a token, and run pgraft init --join TOKEN --replace NAME on its machine",
        "pgraft ctl join-token",
      );
    }
    const [before, after] = [facts.nameOf(from), facts.nameOf(to)];
    const back = memberOf(facts, from)?.state === "streaming" ? ` By now ${before} is back as a standby.` : "";
    // Nobody has measured how long writes had stopped before an operator forced it.
    const pause = gapMs === null || kind === "forced"
      ? ""
      : ` Writes paused for about ${Math.ceil(gapMs / 100) / 10} s.`;
    const text = `${describeEpochEnd(detail, facts.nameOf)}.${pause}${back}`;
    const draft = possibleLoss === null
      ? notice(
        "failover",
        from === to
          ? `the primary ${after} ${kind === "forced" ? "goes on alone" : "was restarted after a failure"}`
          : `there was a failover from ${before} to ${after}`,
        `${text} No acknowledged commit was lost`,
        HISTORY,
      )
      : warning(
        "failover",
        `the failover to ${after} may have lost commits`,
        `${text} The last commits of ${before} may be missing, because ${describeLoss(possibleLoss)}`,
        HISTORY,
      );
    yield { ...draft, since_ms: record.lostAtMs };
  },
}, {
  check: "changes",
  *cluster({ history, nowMs, jobs, nameOf }): Drafts {
    const damaged = history.findLast(({ damage, lostAtMs }) =>
      damage.length > 0 && nowMs - lostAtMs < FAILOVER_SHOWN_MS
    );
    if (damaged) {
      yield {
        ...warning(
          "damage",
          "a disk has lost writes",
          `${describeDamage(damaged.damage, nameOf)}. That copy is replaced by a clone. ` +
            "Check the disk before you trust it again",
          HISTORY,
        ),
        since_ms: damaged.lostAtMs,
      };
    }
    for (const { kind, state, at_ms: atMs, what, text, author } of jobs) {
      if (state !== "running" && state !== "waiting") continue;
      const isLater = state === "waiting" && atMs !== null;
      yield notice(
        "job",
        `a ${kind} is ${isLater ? "scheduled" : "under way"}`,
        isLater ? `${author} scheduled "${what}" for ${new Date(atMs).toISOString()}` : text || what,
        "pgraft ctl job list",
      );
    }
  },
}, {
  check: "changes",
  *cluster({ upgrade, nameOf }): Drafts {
    if (!upgrade) return;
    const { stage, isDryRun, formerMajor, kept, isAnalyzed, failedAnalyses } = upgrade;
    if (failedAnalyses > 0 && !isAnalyzed) {
      yield warning(
        "upgrade_statistics",
        "gathering the planner's statistics has failed",
        ANALYSIS_ADVICE,
        "pgraft ctl upgrade status",
      );
    }
    if (stage !== "open") {
      const title = `a major upgrade is ${isDryRun ? "being rehearsed" : "under way"}`;
      yield notice("upgrade", title, describeLastEvent(upgrade, nameOf), "pgraft ctl upgrade status");
    } else if (!kept) {
      const text = "They keep the space of tables that you drop or rewrite, until you finish the upgrade";
      yield notice("upgrade_files", `the files of PostgreSQL ${formerMajor} are still on the disks`, text, FINISH);
    }
  },
}, {
  check: "settings",
  *cluster({ paused, members, sync, webhookFailure, isDoctor }): Drafts {
    if (sync?.mode === "off") {
      const draft = isDoctor ? warning : notice;
      yield draft(
        "asynchronous",
        "replication is asynchronous",
        ASYNCHRONOUS_DETAIL,
        "pgraft ctl replication mode quorum",
      );
    }
    if (webhookFailure) {
      const text = `Its messages wait, because ${webhookFailure}`;
      yield warning("webhook", "the webhook fails", text, "pgraft ctl webhook test");
    }
    if (paused) {
      yield problem("paused", "failover is paused", "A primary that is lost is not replaced", "pgraft ctl resume");
    }
    const alteredOn = ({ server }: MemberFacts): readonly string[] => server?.altered ?? [];
    const altered = members.filter((one) => alteredOn(one).length > 0);
    if (altered.length > 0) {
      const { owned, fixed, free } = Object.groupBy(
        new Set(altered.flatMap(alteredOn)),
        (one) => ownedReason(one) ? "owned" : isFixedAtStart(one) ? "fixed" : "free",
      );
      yield warning(
        "alter_system",
        `ALTER SYSTEM was used on ${altered.map(({ name }) => name).join(" and ")}`,
        [
          ...owned ? [`It has no effect on ${owned.join(", ")}, which pgraft owns and this command only removes`] : [],
          ...fixed ? [`It has no effect on ${fixed.join(", ")} until that is taken over for the whole cluster`] : [],
          ...free
            ? [
              `${free.join(", ")} may change with the next primary, because ALTER SYSTEM is for one server. ` +
              "Take that over for the whole cluster, or add --discard to undo it",
            ]
            : [],
        ].join(". "),
        "pgraft ctl config adopt",
        altered.map(({ id }) => ["read_only", id]),
      );
    }
    const pending = new Set(members.flatMap(({ config }) => config?.pending_restart ?? []));
    if (pending.size === 0) return;
    yield notice("restart", "settings wait for a restart", [...pending].join(", "), "pgraft ctl restart --pending");
  },
}];

function isDiskFull({ isRaftDiskFull = false }: MemberFacts, { directory, usage }: Disk): boolean {
  return isRaftDiskFull && directory === "node" || (usage?.freeBytes ?? Infinity) < FULL_DISK_BYTES;
}

/** A disk that only runs out of space explains nothing. */
function fullDiskOf(member: MemberFacts): Cause[] {
  return member.disks?.some((disk) => isDiskFull(member, disk)) ? [["disk", member.id]] : [];
}

/** The findings that say that a member's PostgreSQL does not do its work. */
function outageOf(member: MemberFacts | undefined): Cause[] {
  return member
    ? [["silent", member.id], ["server", member.id], ["upgrade_kept", member.id], ...fullDiskOf(member)]
    : [];
}

/** A member whose tags should be cleared, if they leave fewer than two members in the primary's site that count (R6). */
function memberToUntag(facts: Facts): MemberFacts | undefined {
  const site = memberOf(facts, facts.primary?.id)?.site;
  const local = facts.members.filter((one) => one.kind === "data" && one.site === site);
  const tagged = local.filter(({ tags }) => tags.nosync || tags.cascade_from !== null);
  if (local.length - tagged.length >= 2) return undefined;
  return tagged.find(({ state }) => state === "streaming") ?? tagged.find(({ open }) => open) ?? tagged[0];
}

function whyNotWritable(facts: Facts): Cause[] {
  const { service, sync, members, history } = facts;
  // During a failover there is no primary, and the history names the one that was lost.
  const primary = memberOf(facts, facts.primary?.id ?? history.at(-1)?.from);
  switch (service?.code) {
    case "no_leader":
      return members.map(({ id }) => ["silent", id]);
    case "commits_wait":
      return sync?.standbys.flatMap((id) => outageOf(memberOf(facts, id))) ?? [];
    case "logins_refused":
      return primary?.server && primary.server.connections >= primary.server.connectionLimit
        ? [["connections", primary.id]]
        : [];
    default:
      return outageOf(primary);
  }
}

function whyNotServing(member: MemberFacts, facts: Facts): Cause[] {
  const { role, state, open, trouble, unreached } = member;
  const isStopped = facts.primary === null || lacksMajority(facts);
  const waits = unreached || !trouble || state === "sealed" || role === "primary" && state === "running" && !open;
  return [...fullDiskOf(member), ...outageOf(memberOf(facts, unreached)), ...isStopped && waits ? WRITES_STOP : []];
}

function lacksMajority({ service, has_quorum }: Facts): boolean {
  return service ? service.code === "no_majority" : !has_quorum;
}

function megabytes(bytes: number): string {
  return `${Math.round(bytes / MB)} MB`;
}

function describeExpiry(days: number): string {
  if (days <= 0) return "has expired";
  return days < 2 ? `expires in ${Math.ceil(24 * days)} h` : `expires in ${Math.floor(days)} days`;
}
