/**
 * The messages between the router's main thread and its loops. They are copied by `postMessage`, so they hold only
 * plain data.
 *
 * @module
 */
import type { HostPort, LogCode, LogFields } from "../../../../base/mod.ts";
import type { NodeConfig } from "../../../platform/config/node_config.ts";
import type { ConnectResult } from "../connect_failure.ts";
import type { HbaCheckSettings } from "../hba_check.ts";
import type { RouterCertificates } from "../io/openssl.ts";
import type { HeldCancel, LoopQuestion, SessionAnswer, SessionQuery } from "../questions.ts";
import type { Routes, RoutingTarget } from "../route_table.ts";
import type { RouterStats } from "../stats.ts";
import type { StopProgress } from "../stop_progress.ts";
import type { PortKind, SharedMemory } from "./shared_state.ts";

/** `[router]`, without the settings that only decide the routing table. */
export type RouterSettings =
  & Omit<
    NodeConfig["router"],
    "maxLagBytes" | "maxLogins" | "readOnlyFallback" | "readOnlyWithoutLeader" | "publicHost"
  >
  & {
    /** Whether a plaintext session of a client on loopback uses TLS to the server. Only a standalone router offers it. */
    readonly encryptsLoopback?: boolean;
  };

/** The settings of one loop. */
export interface LoopSettings extends Omit<RouterSettings, "readWrite" | "readOnly"> {
  /** The IP address of each port; null if it is disabled, or this loop does not listen. */
  readonly listen: Readonly<Record<PortKind, HostPort | null>>;
  /** If set, the loop accepts from these instead of binding the addresses itself. */
  readonly sockets?: ListeningSockets | undefined;
  readonly access: HbaCheckSettings;
}

/** The descriptor of each port's listening socket; null if the port is disabled. */
export type ListeningSockets = Readonly<Record<PortKind, number | null>>;

/** How long the routes may be trusted, by the machine's monotonic clock. */
export interface RouteLease {
  readonly untilMs: number;
  /** From this time on, a loop that uses the lease requests a renewal. */
  readonly renewMs: number;
}

/** The first message to a router thread. */
export interface LoopStart {
  readonly settings: LoopSettings;
  /** Loop 0 listens. */
  readonly index: number;
  readonly memory: SharedMemory;
  /** The eventfd through which the main thread announces commands. */
  readonly wakeFd: number;
  /** The eventfd through which loop 0 announces the clients that it has accepted for this loop. */
  readonly handFd: number;
}

/** What the main thread asks of the loops. Each replies with {@linkcode RouterStats} or a {@linkcode SessionAnswer}. */
export type LoopRequest =
  | SessionQuery
  | { readonly kind: "stats" }
  /** Only for the listening loop. It replies with a {@linkcode SelfTestFailure}, or with null if the test has passed. */
  | { readonly kind: "self_test" }
  /** Connects to a server without a login. The first loop replies with a {@linkcode ConnectResult}, the others with null. */
  | { readonly kind: "check_connection"; readonly target: RoutingTarget };

/** Why a self-test has failed. */
export interface SelfTestFailure {
  /** The error that a client would get. */
  readonly error: string;
  /** Whether a connection limit of the router or of PostgreSQL was reached. */
  readonly isFull: boolean;
  /** Whether the host does not have the address that the router listens on. */
  readonly lacksAddress?: boolean;
}

/** A command from the main thread to a router thread. */
export type ThreadCommand =
  /** The host names in the table are resolved. */
  | ({ readonly kind: "table" } & Routes)
  | ({ readonly kind: "lease" } & RouteLease)
  | { readonly kind: "settings"; readonly settings: RouterSettings }
  /** Closes or reopens the listening ports. Existing sessions continue. */
  | { readonly kind: "drain"; readonly isDrained: boolean }
  /** The router is about to stop: from now on, sessions end between transactions. */
  | { readonly kind: "end_idle" }
  /** The certificates are new or have changed. */
  | { readonly kind: "certificates"; readonly files: RouterCertificates }
  | { readonly kind: "request"; readonly id: number; readonly request: LoopRequest }
  /** The answer to a question; null if it failed. */
  | { readonly kind: "answer"; readonly id: number; readonly answer: string | null }
  | { readonly kind: "stop" };

/** An event from a router thread to the main thread. */
export type ThreadEvent =
  /** The thread is ready for its start message. */
  | { readonly kind: "loaded" }
  | { readonly kind: "ready"; readonly ports: ListeningPorts }
  /** `why` is null unless it has failed. */
  | { readonly kind: "stopped"; readonly why: string | null }
  /** The number of clients calls for another thread. */
  | { readonly kind: "needs_thread" }
  /** A session needs the primary, and the route lease is due for renewal. */
  | { readonly kind: "renew_lease" }
  /** A client's login has failed on its way to the primary. */
  | { readonly kind: "login_failed" }
  | {
    readonly kind: "reply";
    readonly id: number;
    readonly reply: RouterStats | SessionAnswer | SelfTestFailure | ConnectResult | null;
  }
  /** A session could not connect to a standby. */
  | { readonly kind: "standby_failed"; readonly target: RoutingTarget }
  | { readonly kind: "question"; readonly id: number; readonly question: LoopQuestion | HeldCancel }
  | { readonly kind: "progress"; readonly progress: StopProgress }
  | {
    readonly kind: "log";
    readonly level: LoopLogLevel;
    readonly code: LogCode;
    readonly message: string;
    readonly fields: LogFields;
  };

export type LoopLogLevel = "debug" | "info" | "warning";

/** The number of each listening port; null if disabled. */
export type ListeningPorts = Readonly<Record<PortKind, number | null>>;
