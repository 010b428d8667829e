/**
 * The state of one event loop: its routes, its sessions, and the work that spans several of them. The type parameter
 * `S` is always `Session`, whose file imports this one.
 *
 * Before a planned stop of a server, such as a switchover, the loop inspects its sessions: it queries their state to
 * learn whether they can move to another server. It then holds them, by no longer reading from their clients. A survey
 * is a dry run, which only inspects.
 *
 * @module
 */
import type { HostPort } from "../../../../base/mod.ts";
import type { MemberId } from "../../../../pg/cluster/mod.ts";
import type { RouterStage } from "../../../../pg/policy/mod.ts";
import type { ConnectResult } from "../connect_failure.ts";
import { HbaCheck } from "../hba_check.ts";
import { Libc } from "../io/libc.ts";
import type { RouterCertificates } from "../io/openssl.ts";
import { Poller, type Socket } from "../io/sockets.ts";
import { MainThread } from "../ipc/main_thread.ts";
import type { LoopSettings, SelfTestFailure, ThreadEvent } from "../ipc/messages.ts";
import type { SharedState } from "../ipc/shared_state.ts";
import type { SessionAnswer } from "../questions.ts";
import type { RoutingTable, RoutingTarget, ServerSecurity } from "../route_table.ts";
import type { RouterScript } from "../scripts/exchange.ts";
import type { MoveBlocker } from "../scripts/move_blocker.ts";
import { CLIENT_REFUSAL_REASONS, SESSION_END_REASONS } from "../stats.ts";
import { defaultWaitTimeoutMs } from "../timeouts.ts";
import type { CancelRequest } from "../wire/startup.ts";
import { LoopRoutes } from "./loop_routes.ts";
import { SearchCache } from "./search_cache.ts";

/** The indexes of `Loop.bytes`. */
export const BYTES_FROM = { client: 0, server: 1 } as const;

/** A loop's view of a planned stop. Only loop/planned_stop.ts changes it. */
export interface LoopStop {
  readonly id: string;
  /** The members whose servers may stop. */
  readonly members: readonly MemberId[];
  /** In `over` the sessions are released, although the stop may still be pending. */
  stage: RouterStage | "over";
  /** Since when the stop waits only for the routers; null before that. */
  preparedMs: number | null;
  /** When the hold began. */
  holdMs: number;
}

/** One pass over the sessions on some members, for a survey or before a hold. */
export interface InspectionRound<S> {
  readonly startMs: number;
  /** When the last verdict was reached; initially `startMs`. */
  progressMs: number;
  /** For each decided session, whether it can move, or why it cannot. */
  readonly verdicts: Map<S, MoveBlocker | "movable">;
  /** The sessions that had a WITH HOLD cursor when last inspected. They stay undecided while they may close it. */
  readonly cursors: Map<S, MoveBlocker>;
  /** The sessions whose inspection has begun. */
  readonly inspecting: Set<S>;
  /** The inactive sessions that wait for an inspection slot, in order. */
  readonly queued: Set<S>;
  /** The callbacks of the surveys that wait for this round. */
  readonly surveys: ((survey: SessionAnswer["survey"]) => void)[];
}

/** A cancel request in progress. */
export interface PendingCancel<S> {
  readonly request: CancelRequest;
  /** The statement to cancel, identified by its session's ReadyForQuery count; null for TLS passthrough. */
  readonly statement: { readonly session: S; readonly readyCount: number } | null;
  /** The primary from which the request is withheld while its backend may be waiting for synchronous standbys. */
  heldFor: RoutingTarget | null;
  /** The connections that are forwarding the request, each with its deadline. */
  readonly connections: Map<Socket, number>;
  readonly onDone: () => void;
}

/** A self-test in progress. */
export interface RunningSelfTest<S> {
  /** The client's end of its connection, and the address that it connects to. */
  readonly socket: Socket;
  readonly address: HostPort;
  readonly script: RouterScript<void>;
  readonly deadlineMs: number;
  /** The router's end; null until the router has admitted the connection. */
  session: S | null;
  /** The limit at which a client would have been refused; null if the test has met none. */
  limit: "too_many" | "logins_full" | null;
  readonly onEnd: (failure: SelfTestFailure | null) => void;
}

function zeros<K extends string>(keys: readonly K[]): Record<K, number> {
  return Object.fromEntries(keys.map((key) => [key, 0])) as Record<K, number>;
}

/** One of a router's event loops. Each has a thread of its own. */
export class LoopState<S> {
  readonly libc = new Libc();
  readonly poller = new Poller(this.libc);
  readonly main: MainThread;
  readonly routes: LoopRoutes;
  readonly searches: SearchCache;
  /** The last verifier of each role that a client's SCRAM proof has matched. Written by loop/script_io.ts. */
  readonly verifiers = new Map<string, string>();

  // Written by loop/worker.ts.
  /** The time of this iteration. */
  nowMs = this.libc.nowMs();
  /** Whether the router is about to stop, and so lets no transaction begin. */
  isShuttingDown = false;

  // Written by loop/reconfigure.ts.
  settings: LoopSettings;
  certificates: RouterCertificates | null = null;
  access: HbaCheck;
  /** What a standalone router has last learnt from the cluster. */
  security: ServerSecurity | null = null;

  readonly sessions = new Set<S>();
  /** New sessions that have no server or no login slot yet, in order of arrival. */
  readonly waiting = new Set<S>();
  /** The sessions that have lost their server to a planned stop, or are being rebuilt on another. */
  readonly moving = new Set<S>();
  /** False if all moving sessions only wait for the planned stop. Each pass of loop/restoring.ts recomputes it. */
  needsFrequentRestores = false;
  readonly cancels = new Set<PendingCancel<S>>();
  /** The connections without a login that are in progress. Written by loop/connection_checks.ts. */
  readonly connectionChecks = new Set<{ readonly deadlineMs: number; finish(result: ConnectResult): void }>();
  /** Set by work with a short deadline, such as a login. Each sweep (the periodic deadline check) recomputes it. */
  needsFrequentSweeps = false;
  /** Whether a login slot was released since the waiting sessions were last retried. */
  wasLoginSlotReleased = false;

  /** The last planned stop. */
  stop: LoopStop | null = null;
  /** The inspection in progress. Written by loop/holding.ts. */
  round: InspectionRound<S> | null = null;
  /**
   * A hook of the relay, called before a client is read and after its server was. If it returns true, the client is not
   * read. loop/holding.ts owns it while there is a `round`, and loop/readers.ts otherwise.
   */
  onTraffic: ((session: S) => boolean) | null = null;

  /** Written by loop/self_test_client.ts. Only the listening loop runs tests. */
  selfTest: RunningSelfTest<S> | null = null;

  readonly counters = {
    accepted: 0,
    delayed_cancels: 0,
    dropped_cancels: 0,
    moved: 0,
    refused: zeros(CLIENT_REFUSAL_REASONS),
    terminated: zeros(SESSION_END_REASONS),
  };
  /** The relayed bytes, indexed by {@linkcode BYTES_FROM}. A typed array avoids allocating a number on each update. */
  readonly bytes = new Float64Array(2);

  constructor(
    readonly index: number,
    readonly shared: SharedState,
    settings: LoopSettings,
    emit: (event: ThreadEvent) => void,
  ) {
    this.settings = settings;
    this.main = new MainThread(emit, this);
    this.routes = new LoopRoutes(this.main, shared, this);
    this.access = new HbaCheck(settings.access);
    this.searches = new SearchCache(this.main);
  }

  get table(): RoutingTable {
    return this.routes.table;
  }

  /** How long a session may wait for a server. */
  get waitTimeoutMs(): number {
    return this.settings.waitTimeoutMs ?? defaultWaitTimeoutMs(this.table.failoverTimeoutMs);
  }

  /** The planned stop, unless its sessions have been released. */
  get activeStop(): LoopStop | null {
    return this.stop?.stage === "over" ? null : this.stop;
  }

  /** Whether the sessions that a planned stop concerns are being held. */
  get isHolding(): boolean {
    return this.stop?.stage === "holding" || this.stop?.stage === "held";
  }

  /** Whether a server is about to stop as planned, so that no login may begin there. */
  isAboutToStop({ member }: RoutingTarget): boolean {
    return this.stop !== null && this.isHolding && this.stop.members.includes(member);
  }
}
