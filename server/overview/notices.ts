import {
  type FoundTrouble,
  nameInCluster,
  type Situation,
} from "./situation.ts";

/** Whoever comes to work learns of the night's failover. */
const FAILOVER_SHOWN_MS = 86_400_000;
const PLANNED_REASONS = [
  "founding",
  "switchover",
  "requested",
  "restart",
  "upgrade",
];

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
export function clusterNotices(situation: Situation): FoundTrouble[] {
  return [
    ...failoverNotice(situation),
    ...damageNotices(situation),
    ...switchNotices(situation),
    ...jobNotices(situation),
  ];
}
