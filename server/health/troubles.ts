import { formatRoundedBytes, present } from "../../base/mod.ts";
import type { BackupJobJson } from "../backup/schemas.ts";
import { AGENT_IS_SILENT } from "../ha/responses.ts";
import type {
  ClusterJson,
  HistoryRecordJson,
  JobJson,
  MemberJson,
} from "../ha/schemas.ts";
import { URGENT_RULES } from "./doctor.ts";
import type { ClusterFacts, ExaminedMember, MemberVitals } from "./facts.ts";
import type { OverviewJson, TroubleJson } from "./schemas.ts";

const SEVERITIES = ["problem", "warning", "notice"];
/** A hundred abandoned slots must not make a hundred messages. `pgraft ctl doctor` lists them all. */
const MAX_FINDINGS_PER_RULE = 5;

const DAY_MS = 86_400_000;
const FULL_BYTES = 1024 ** 2;
/** A standby lags if it is one WAL segment behind, or this long. */
const MAX_LAG_BYTES = 16 * 1024 ** 2;
const MAX_LAG_MS = 10_000;
/** Whoever comes to work learns of the night's failover. */
const FAILOVER_SHOWN_MS = 86_400_000;
const PLANNED_REASONS = [
  "founding",
  "switchover",
  "requested",
  "restart",
  "upgrade",
];
const NUMBER_WORDS = ["No", "One", "Two", "Three"];

interface Wording {
  title(member: ExaminedMember): string;
  /** What comes of it. The doctor's text follows, and leads over to the command. */
  readonly danger: string;
}

function certificateEnd({ certificates, nowMs }: ExaminedMember): string {
  const days =
    (Math.min(...certificates.map((one) => one.expiresAtMs)) - nowMs) / DAY_MS;
  if (days <= 0) return "has expired";
  return days < 2
    ? `expires in ${Math.ceil(24 * days)} h`
    : `expires in ${Math.floor(days)} days`;
}

const WORDINGS: Readonly<Record<keyof typeof URGENT_RULES, Wording>> = {
  disk: {
    title: ({ name, disks }) =>
      `a disk of ${name} ${
        disks.some(({ usage }) => usage && usage.freeBytes < FULL_BYTES)
          ? "is full"
          : "runs out of space"
      }`,
    danger: "A full disk stops the node. Never delete files in pg_wal",
  },
  wraparound: {
    title: () => "transaction IDs run out",
    danger: "Vacuum does not keep up",
  },
  connections: {
    title: ({ name }) => `connections run out on ${name}`,
    danger: "At the limit, new clients are refused",
  },
  archiver: {
    title: () => "archive_command fails",
    danger: "Its archive lacks the newest commits",
  },
  slot: {
    title: ({ name }) => `a replication slot on ${name} holds WAL back`,
    danger:
      "That WAL takes disk space. If you drop a slot, its reader must start over",
  },
  certificate: {
    title: (member) =>
      `a certificate of ${member.name} ${certificateEnd(member)}`,
    danger:
      "Connections fail after its end. Replace it and its key; that needs no restart",
  },
};

function noMajorityText({ cluster }: Situation): string {
  const missing = cluster.members.filter(isMemberSilent).map(({ name }) => name)
    .join(", ");
  return `Start ${
    missing || "the others"
  }, or mend the network. Waiting loses no commit. ` +
    "If they run and only this node is cut off, they may take writes: open their pages. " +
    "If they are lost for good, pgraft recover goes on without them, and can lose commits";
}

function* serviceTroubles(situation: Situation): Generator<FoundTrouble> {
  const { cluster, candidates } = situation;
  const { service, sync } = cluster;
  const base = { member_id: null, severity: "problem" } as const;
  if (service && !service.writable) {
    const lacksMajority = service.code === "no_majority";
    yield {
      ...base,
      kind: "service",
      title: lacksMajority
        ? "a majority of the nodes is missing"
        : "clients can't write",
      text: lacksMajority
        ? noMajorityText(situation)
        : service.next ?? "pgraft works on it",
      command: lacksMajority ? "systemctl start pgraft" : "pgraft ctl explain",
    };
  } else if (sync?.degraded) {
    yield {
      ...base,
      kind: "degraded",
      title: "commits wait for no standby",
      text:
        "New commits are only on the primary's disk until a standby is back",
      command: "pgraft ctl explain",
    };
  } else if (candidates === 0 && service?.spare_nodes) {
    yield {
      ...base,
      kind: "candidates",
      severity: "warning",
      title: "no standby may become the primary",
      text:
        "Each is in maintenance or tagged nofailover, so a primary that is lost is not replaced",
      command: "pgraft ctl explain",
    };
  }
}

function factsOf({ cluster, vitals }: Situation): ClusterFacts {
  const members = cluster.members.flatMap(({ id, name }) => {
    const facts = vitals.get(id)?.facts;
    return facts ? [{ id, name, ...facts }] : [];
  });
  return { cluster, hba: null, members, missing: [] };
}

function* doctorTroubles(situation: Situation): Generator<FoundTrouble> {
  const facts = factsOf(situation);
  for (const kind of Object.keys(WORDINGS) as (keyof typeof WORDINGS)[]) {
    const { title, danger } = WORDINGS[kind];
    const findings = [...URGENT_RULES[kind](facts)];
    for (
      const { member: name, text, ...one } of findings.slice(
        0,
        MAX_FINDINGS_PER_RULE,
      )
    ) {
      const member = present(
        facts.members.find((one) => one.name === name),
        "the member of a finding",
      );
      yield {
        ...one,
        kind,
        member_id: member.id,
        title: title(member),
        text: `${danger}. ${text}`,
      };
    }
  }
}

/** A problem of the backups begins with a clause that names it, or with the node that has it. */
function backupTitleOf(problem: string): string {
  if (problem.startsWith("Node ")) return "a node can't use the backup target";
  const [clause = ""] = problem.split(/[.:;] /);
  return clause.replace(/^[A-Z](?![A-Z])/, (letter) => letter.toLowerCase());
}

function backupTroubles({ cluster }: Situation): FoundTrouble[] {
  return (cluster.backup?.problems ?? []).map((text) => ({
    kind: "backup",
    severity: "problem",
    member_id: null,
    title: backupTitleOf(text),
    text: text.startsWith("WAL is not archived") && cluster.primary
      ? `${text}. ${
        nameInCluster(cluster, cluster.primary.id)
      } uploads it, and the members keep it on their disks meanwhile`
      : text,
    command: "pgraft ctl backup list",
  }));
}

/** Applies all rules. The worst comes first, and a cause such as a full disk before the server that it has stopped. */
export function findTroubles(situation: Situation): FoundTrouble[] {
  return [
    ...serviceTroubles(situation),
    ...doctorTroubles(situation),
    ...memberTroubles(situation),
    ...backupTroubles(situation),
    ...clusterNotices(situation),
  ].sort((a, b) =>
    SEVERITIES.indexOf(a.severity) - SEVERITIES.indexOf(b.severity)
  );
}

type MemberRule = (
  member: MemberJson,
  situation: Situation,
) => Omit<FoundTrouble, "member_id"> | null;

/** Without a majority, one trouble names all missing nodes. */
const down: MemberRule = (member, { cluster }) => {
  const { id, name, state, trouble, maintenance } = member;
  if (cluster.service?.code === "no_majority") return null;
  if (isMemberSilent(member)) {
    return {
      kind: "node",
      severity: "problem",
      title: `pgraft on ${name} does not answer`,
      text: "Check its machine and its network, and start pgraft there",
      command: "systemctl start pgraft",
    };
  }
  const isServing = state === "running" || state === "streaming";
  if (isServing ? !trouble : cluster.primary === null && !trouble) return null;
  const isOnItsWay = ["starting", "rewinding", "cloning", "sealed"].includes(
    state,
  );
  return {
    kind: "postgresql",
    severity: isOnItsWay || maintenance ? "warning" : "problem",
    title: isServing
      ? `the server of ${name} is in trouble`
      : `the server of ${name} ${state === "failed" ? "has" : "is"} ${state}`,
    text: trouble ?? "It is no copy to count on until it streams",
    command: `pgraft ctl logs ${id} --postgresql`,
  };
};

const lagging: MemberRule = (member, { vitals }) => {
  const { id, name, upstream_id: upstream } = member;
  const bytes = bytesBehind(member) ?? 0;
  const lagMs = vitals.get(upstream ?? 0)?.load?.standbys
    .find((one) => one.id === id)?.replayMs ?? 0;
  if (bytes < MAX_LAG_BYTES && (bytes === 0 || lagMs < MAX_LAG_MS)) return null;
  const time = lagMs < 1000 ? "" : ` and ${Math.round(lagMs / 1000)} s`;
  const cause = (member.replay_lag_bytes ?? 0) > (member.lag_bytes ?? 0)
    ? "It has the WAL, but does not replay it fast enough: look for a long query, a paused replay or a slow disk there"
    : "The WAL does not arrive fast enough: check its network and its disk";
  return {
    kind: "lag",
    severity: "warning",
    title: `the standby ${name} lags`,
    text: `It is ${
      formatRoundedBytes(bytes)
    }${time} behind, so reads there give old data. ${cause}`,
    command: `pgraft ctl top ${id}`,
  };
};

const blocked: MemberRule = ({ id, name }, { vitals }) => {
  const { load, facts } = vitals.get(id) ?? {};
  if (!load?.locks || !facts) return null;
  const { sessions, longestMs, database, holder, holderState } = load.locks;
  const who = holder
    ? `Session ${holder} holds the lock, and is ${
      holderState ?? "running"
    }. Terminating it rolls its transaction back`
    : "A prepared transaction or the replay holds the lock";
  const waits = sessions === 1
    ? "One session waits"
    : `${sessions} sessions wait`;
  return {
    kind: "locks",
    severity: "warning",
    title: `statements on ${name} are blocked by a lock`,
    text: `${waits}${database ? ` in the database ${database}` : ""}. ${who}`,
    command: holder
      ? `pgraft ctl terminate ${id} ${holder}`
      : `pgraft ctl top ${id}`,
    since_ms: facts.nowMs - longestMs,
  };
};

const unmeasured: MemberRule = ({ id, name }, situation) => {
  const why = situation.unmeasured.get(id);
  if (!why) return null;
  return {
    kind: "unmeasured",
    severity: "warning",
    title: `the state of ${name} is unknown`,
    text:
      `It can't be measured, so a full disk or a lock there may not be shown. ${why}`,
    command: `pgraft ctl top ${id}`,
  };
};

const refusing: MemberRule = ({ name, config }) =>
  config?.fault
    ? {
      kind: "config",
      severity: "problem",
      title: `the server of ${name} refuses the configuration`,
      text: config.fault,
      command: "pgraft ctl config history",
    }
    : null;

const inMaintenance: MemberRule = ({ id, name, maintenance }) =>
  maintenance
    ? {
      kind: "maintenance",
      severity: "notice",
      title: `maintenance is on for ${name}`,
      text: "It gets no clients, and is never promoted",
      command: `pgraft ctl maintenance ${id} off`,
    }
    : null;

/** What is wrong with single members. */
function memberTroubles(situation: Situation): FoundTrouble[] {
  return [down, unmeasured, refusing, blocked, lagging, inMaintenance].flatMap((
    rule,
  ) =>
    situation.cluster.members.flatMap((member) => {
      const found = rule(member, situation);
      return found ? [{ ...found, member_id: member.id }] : [];
    })
  );
}

/** A later change that lost nothing must not hide one that may have. */
function* failoverNotice(
  { changes, cluster, nowMs }: Situation,
): Generator<FoundTrouble> {
  const recent = changes.filter(({ granted_at_ms: atMs }) =>
    atMs !== null && nowMs - atMs < FAILOVER_SHOWN_MS
  );
  const record = recent.findLast(({ possible_loss }) => possible_loss) ??
    recent.findLast(({ reason, opened_at_ms }) =>
      opened_at_ms !== null && !PLANNED_REASONS.includes(reason)
    );
  if (!record) return;
  const { from, to, detail, gap_ms: gapMs, possible_loss: loss } = record;
  const [before, after] = [from, to].map((id) => nameInCluster(cluster, id));
  const isBack = cluster.members.some(({ id, state }) =>
    id === from && state === "streaming"
  );
  const back = isBack ? ` By now ${before} is back as a standby.` : "";
  const pause = gapMs === null
    ? ""
    : ` Writes paused for at most ${Math.ceil(gapMs / 100) / 10} s.`;
  yield {
    kind: "failover",
    severity: loss === null ? "notice" : "warning",
    member_id: null,
    title: loss !== null
      ? `the failover to ${after} may have lost commits`
      : from === to
      ? `the primary ${after} was restarted after a failure`
      : `there was a failover from ${before} to ${after}`,
    text: `${detail}.${pause}${back} ${
      loss === null
        ? "No acknowledged commit was lost"
        : `The last commits of ${before} may be missing, because ${loss}`
    }`,
    command: "pgraft ctl history",
    since_ms: record.lost_at_ms,
  };
}

function* damageNotices(
  { changes, nowMs }: Situation,
): Generator<FoundTrouble> {
  const record = changes.findLast(({ damage, lost_at_ms: atMs }) =>
    damage !== null && nowMs - atMs < FAILOVER_SHOWN_MS
  );
  if (!record) return;
  yield {
    kind: "damage",
    severity: "warning",
    member_id: null,
    title: "a disk has lost writes",
    text:
      `${record.damage}. That copy is replaced by a clone. Check the disk before you trust it again`,
    command: "pgraft ctl history",
    since_ms: record.lost_at_ms,
  };
}

function* switchNotices({ cluster }: Situation): Generator<FoundTrouble> {
  if (cluster.patience) {
    yield {
      kind: "patience",
      severity: "warning",
      member_id: null,
      title: "failovers repeat, so the cluster is more patient",
      text:
        `${cluster.patience}. Look for what makes all nodes slow, or raise stall_timeout`,
      command: "pgraft ctl history",
    };
  }
  if (cluster.paused) {
    yield {
      kind: "paused",
      severity: "warning",
      member_id: null,
      title: "failover is paused",
      text: "A primary that is lost is not replaced",
      command: "pgraft ctl resume",
    };
  }
  const pending = new Set(
    cluster.members.flatMap(({ config }) => config?.pending_restart ?? []),
  );
  if (pending.size === 0) return;
  yield {
    kind: "restart",
    severity: "notice",
    member_id: null,
    title: "settings wait for a restart",
    text: [...pending].join(", "),
    command: "pgraft ctl restart --pending",
  };
}

function* jobNotices({ jobs, backupJob }: Situation): Generator<FoundTrouble> {
  const base = { severity: "notice", member_id: null } as const;
  for (const { kind, state, at_ms: atMs, what, text, author } of jobs) {
    if (state !== "running" && state !== "waiting") continue;
    const isLater = state === "waiting" && atMs !== null;
    yield {
      ...base,
      kind: "job",
      title: `a ${kind} is ${isLater ? "scheduled" : "under way"}`,
      text: isLater
        ? `${author} scheduled "${what}" for ${new Date(atMs).toISOString()}`
        : text || what,
      command: "pgraft ctl schedule",
    };
  }
  if (backupJob === null) return;
  yield {
    ...base,
    kind: "backup_job",
    title: `a ${
      backupJob.kind === "test" ? "test restore" : "backup"
    } is under way`,
    text: backupJob.text || "It waits for a member",
    command: "pgraft ctl backup list",
  };
}

/** What has happened, what was switched on, and what is being done. */
function clusterNotices(situation: Situation): FoundTrouble[] {
  return [
    ...failoverNotice(situation),
    ...damageNotices(situation),
    ...switchNotices(situation),
    ...jobNotices(situation),
  ];
}

function spareSentence(spare: number, isReplaceable: boolean): string {
  if (spare === 0) return "No further node may fail.";
  if (!isReplaceable) return "The primary must not fail.";
  const nodes = spare === 1 ? "node" : "nodes";
  return `${NUMBER_WORDS[spare] ?? spare} more ${nodes} may fail.`;
}

/** Says in one sentence whether clients can write, and what is worst. */
export function summarizeCluster(
  { service, backup, sync, members }: ClusterJson,
  troubles: readonly Pick<TroubleJson, "kind" | "severity" | "title">[],
): OverviewJson["summary"] {
  const [restorable = "", tested] = backup?.text.split(", ") ?? [];
  const backups = backup ? `${backup.text}.` : "No backups are set up.";
  if (service && !service.writable) {
    return { level: "down", text: `${service.text}.`, detail: backups };
  }
  if (!service && members.some(({ kind }) => kind === "data")) {
    return { level: "down", text: "There is no database yet.", detail: "" };
  }
  const worst = troubles.find(({ severity }) => severity !== "notice");
  const start = service ? "Writable" : "The key-value store is writable";
  const spare = !service
    ? "No member has PostgreSQL."
    : sync?.mode === "off"
    ? "A failover may lose commits."
    : spareSentence(
      service.spare_nodes,
      !troubles.some(({ kind }) => kind === "paused" || kind === "candidates"),
    );
  if (worst) {
    const text = `${start}, but ${worst.title}.`;
    return { level: "warning", text, detail: `${spare} ${backups}` };
  }
  return {
    level: "ok",
    text: `${start}. ${spare}${backup ? ` ${restorable}.` : ""}`,
    detail: backup ? `Backups: ${tested}.` : backups,
  };
}

/** The last measurements of the members that answered. */
export type VitalsByMember = ReadonlyMap<number, MemberVitals>;

/** All that the overview's rules read. */
export interface Situation {
  readonly nowMs: number;
  readonly cluster: ClusterJson;
  readonly vitals: VitalsByMember;
  /** Why a member that can be reached has not been measured for a while. */
  readonly unmeasured: ReadonlyMap<number, string>;
  /** The changes of primary, oldest first. */
  readonly changes: readonly HistoryRecordJson[];
  /** How many standbys may be promoted; null with fewer than two data members. */
  readonly candidates: number | null;
  readonly jobs: readonly JobJson[];
  readonly backupJob: BackupJobJson | null;
}

/** A trouble as a rule finds it. Most rules do not know when it began. */
export type FoundTrouble = Omit<TroubleJson, "since_ms"> & {
  readonly since_ms?: number;
};

/** A member's name, also after its removal. */
function nameInCluster({ members }: ClusterJson, id: number): string {
  return members.find((one) => one.id === id)?.name ?? `node ${id}`;
}

/** How far a streaming standby's replay is behind the primary; null for other members. */
export function bytesBehind(member: MemberJson): number | null {
  const { state, lag_bytes: unsent = null, replay_lag_bytes: unplayed } =
    member;
  return state === "streaming" && unsent !== null
    ? unsent + (unplayed ?? 0)
    : null;
}

/** Whether a member's pgraft does not answer. A PostgreSQL that is stopped is something else. */
export function isMemberSilent({ state, trouble }: MemberJson): boolean {
  return trouble === undefined
    ? state === "stopped"
    : trouble === AGENT_IS_SILENT;
}
