/**
 * Collects the reports of all agents, and derives from their arrival times which agents are alive. The result is the
 * input of the leader's `decide()`, and the local agent's knowledge of the other nodes.
 *
 * An agent is in one of three states, and is called lost unless it is alive. A new report makes it alive again.
 *
 *     alive   it has reported within the election timeout
 *     silent  it has not, and the cause is unknown
 *     gone    its process was found to be down
 *
 * @module
 */
import type { Draft, MemberId } from "../cluster/mod.ts";
import type { AgentReport, Observation, Observations, PrimaryReport } from "../policy/mod.ts";
import type { AgentOptions } from "./core/ports.ts";
import { PositionHistory } from "./position_history.ts";

/**
 * A standby that has neither reported nor received a message for this many election timeouts may have been frozen. For
 * as long again, the WAL that it reports may have been waiting in its socket.
 */
const FROZEN_TIMEOUTS = 2;

/** The last report and the liveness of one member's agent. */
interface AgentRecord {
  report: AgentReport | null;
  /** The last report that it made as a primary. */
  asPrimary?: PrimaryReport;
  /** Identifies the significant content of the last report. */
  fingerprint: string;
  heardAtMs: number;
  /** When the last evidence arrived that a commit could succeed on it. */
  committedAtMs: number;
  /** When it last reported after it or its stream had been silent for long. */
  resumedAtMs: number;
  /** When a process was last found at the member's address. */
  presentAtMs: number;
  /** When its process was found to be down; null if it has reported since. */
  goneSinceMs: number | null;
}

/** Whether a report is of a PostgreSQL that runs as a primary or a standby. */
export function isPostgresRunning(report: Pick<AgentReport, "state"> | null): boolean {
  return report?.state === "running" || report?.state === "streaming";
}

/** The latest reports of all agents. Every node keeps them, so that a new leader can decide at once. */
export class AgentReports {
  /** How many reports came, and how many of them were of a PostgreSQL that did not run. */
  readonly counts = { all: 0, down: 0 };
  /** Called after each report, and when a process is found up or down. Most reports change nothing significant. */
  readonly listeners: ((hasChanged: boolean) => void)[] = [];
  /** The members, including witnesses, whose Raft log is out of disk space. Only the health service writes this. */
  fullRaftDisks: readonly MemberId[] = [];
  readonly #agents = new Map<MemberId, AgentRecord>();
  /**
   * The members whose process is connected, and has not reported since. It may connect before this node has started.
   */
  readonly #starting = new Set<MemberId>();
  readonly #primaryPositions = new PositionHistory();
  #startedAtMs: number | null = null;

  constructor(private readonly node: Pick<AgentOptions, "clock" | "electionTimeoutMs">) {}

  /** Whether the node runs as a member. Until then it ignores reports. */
  get isStarted(): boolean {
    return this.#startedAtMs !== null;
  }

  /** Starts accepting reports. For an agent that never reports, the timeout counts from now. */
  start(): void {
    this.#agents.clear();
    this.#startedAtMs = this.node.clock.nowMs();
  }

  /** Stores a report, unless it is outdated. Returns whether anything significant has changed. */
  record(report: AgentReport): boolean {
    const agent = this.#agentOf(report.id);
    if (!this.isStarted || isOlder(report, agent.report)) return false;

    const fingerprint = fingerprintOf(report);
    // The return of a lost agent is a change too. This must be evaluated before `heardAtMs` is updated.
    const hasChanged = fingerprint !== agent.fingerprint || this.isLost(report.id);
    agent.fingerprint = fingerprint;
    this.counts.all += 1;
    if (!isPostgresRunning(report)) this.counts.down += 1;

    this.#recordStreamedWal(report, agent);
    agent.report = report;
    agent.heardAtMs = this.node.clock.nowMs();
    agent.goneSinceMs = null;
    const { primary, position } = report;
    if (showsCommit(report, agent.asPrimary)) agent.committedAtMs = agent.heardAtMs;
    if (primary) agent.asPrimary = primary;

    // An unresponsive primary may still commit, while its report repeats the last position that a query returned.
    const isCurrentPrimaryPosition = primary?.open && !primary.isUnresponsive;
    if (position && isCurrentPrimaryPosition) this.#primaryPositions.record(position, agent.heardAtMs);
    this.#starting.delete(report.id);
    for (const listener of this.listeners) listener(hasChanged);
    return hasChanged;
  }

  /**
   * Treats new WAL on a standby as evidence that its upstream still commits. Normally the primary's agent provides that
   * evidence with periodic test commits (the write probe). WAL replaces it only if that agent is lost, and its probes
   * succeeded until then. WAL that a standby processes late says nothing about the present.
   */
  #recordStreamedWal({ following, position }: AgentReport, standby: AgentRecord): void {
    const { report: previous } = standby;
    const nowMs = this.node.clock.nowMs();
    const frozenMs = FROZEN_TIMEOUTS * this.node.electionTimeoutMs;
    const silentMs = nowMs - standby.heardAtMs + (previous?.following?.silentMs ?? 0);
    if (silentMs >= frozenMs) standby.resumedAtMs = nowMs;
    if (nowMs - standby.resumedAtMs < frozenMs) return;

    const hasAdvanced = position && previous?.position && position.lsn > previous.position.lsn;
    if (!hasAdvanced || !following?.streaming) return;
    if (!this.isLost(following.upstream)) return;

    const upstream = this.#agentOf(following.upstream);
    const wasCommitting = upstream.heardAtMs - upstream.committedAtMs < this.node.electionTimeoutMs;
    if (wasCommitting) upstream.committedAtMs = nowMs;
  }

  /** A member's replication lag: the time since the primary was last at or below its position. Null if unknown. */
  behindMs(id: MemberId): number | null {
    const position = this.report(id)?.position;
    if (!position) return null;
    const reachedAtMs = this.#primaryPositions.lastTimeAt(position);
    return reachedAtMs === null ? null : this.node.clock.nowMs() - reachedAtMs;
  }

  /** Records that a member's process is up or down. */
  presence(id: MemberId, isPresent: boolean): void {
    if (isPresent) this.#starting.add(id);
    else this.#starting.delete(id);
    if (!this.isStarted) return;

    const agent = this.#agentOf(id);
    // Only a report proves that the agent is back: its process may still be starting.
    if (isPresent) agent.presentAtMs = this.node.clock.nowMs();
    else agent.goneSinceMs ??= this.node.clock.nowMs();
    for (const listener of this.listeners) listener(true);
  }

  /** The current observation of each agent that is known. */
  observations(): Observations {
    return new Map([...this.#agents.keys(), ...this.#starting].map((id) => [id, this.#observe(id)]));
  }

  /** Whether a member's agent is down or unreachable. */
  isLost(id: MemberId): boolean {
    return this.#observe(id).agent !== "alive";
  }

  /** A member's newest report, however old. */
  report(id: MemberId): AgentReport | null {
    return this.#agents.get(id)?.report ?? null;
  }

  /** Returns a member's record, creating it on first use. Before `start()`, the new record is not stored. */
  #agentOf(id: MemberId): AgentRecord {
    const atMs = this.#startedAtMs ?? this.node.clock.nowMs();
    const agent = this.#agents.get(id) ??
      {
        report: null,
        fingerprint: "",
        heardAtMs: atMs,
        committedAtMs: atMs,
        resumedAtMs: -Infinity,
        presentAtMs: atMs,
        goneSinceMs: null,
      };
    if (this.isStarted) this.#agents.set(id, agent);
    return agent;
  }

  #observe(id: MemberId): Observation {
    const { heardAtMs, committedAtMs, presentAtMs, goneSinceMs, report, asPrimary } = this.#agentOf(id);
    const { clock, electionTimeoutMs } = this.node;
    const silentMs = clock.nowMs() - heardAtMs;
    const liveness = silentMs >= electionTimeoutMs ? "silent" : "alive";
    const observation: Draft<Observation> = {
      agent: goneSinceMs === null ? liveness : "gone",
      silentMs,
      absentMs: clock.nowMs() - Math.max(heardAtMs, presentAtMs),
      report,
      sinceCommitMs: clock.nowMs() - committedAtMs,
    };
    if (asPrimary) observation.asPrimary = asPrimary;
    if (this.#starting.has(id)) observation.isStarting = true;
    return observation;
  }
}

/** Whether a report shows that a client could have committed since the previous one. */
function showsCommit({ primary, loginsRefused }: AgentReport, previous: PrimaryReport | undefined): boolean {
  if (!primary?.open || loginsRefused !== undefined) return false;
  // A primary opens to clients only after its synchronous standbys have confirmed a commit.
  const hasJustOpened = !previous?.open || previous.epoch !== primary.epoch;
  if (hasJustOpened) return true;
  return primary.probeLsn > previous.probeLsn;
}

/**
 * Serializes a report without the fields that always change: times, and the positions of a server that writes or
 * streams. It relies on the naming convention that such fields end in `Ms` and `Lsn`.
 */
function fingerprintOf(report: AgentReport): string {
  const isWalAdvancing = report.primary?.open || report.following?.streaming;
  const volatileKeys = isWalAdvancing ? /^sequence$|[mM]s$|[lL]sn$/ : /^sequence$|[mM]s$/;
  return JSON.stringify(report, (key, value) => volatileKeys.test(key) ? undefined : value);
}

/** Whether a report is delayed or duplicated. Sequence numbers restart with each boot of the agent (R10). */
function isOlder(report: AgentReport, known: AgentReport | null): boolean {
  return known !== null && known.boot === report.boot && known.sequence >= report.sequence;
}
