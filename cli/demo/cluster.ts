/**
 * The demo's cluster: three nodes on the loopback interface, observed through their APIs.
 *
 * @module
 */
import { join } from "node:path";
import { pollUntil, present, systemClock } from "../../base/mod.ts";
import type { ClusterJson } from "../../server/status/schemas.ts";
import { compact } from "../framework/text.ts";
import { errorWithLogs, type LabPostgres, launchCluster, writeSecret } from "../lab/cluster.ts";
import { LabNode } from "../lab/node.ts";
import { reserveNodePorts } from "./ports.ts";

/** The role that clients of the demo connect as. */
export const DEMO_ROLE = "demo";
/** The default limit of a wait. It is generous, for a slow machine. */
export const WAIT_TIMEOUT_MS = 40_000;

const NODE_COUNT = 3;
const HOST = "127.0.0.1";
const POLL_MS = 25;
const VIEW_TIMEOUT_MS = 400;
const TOKEN_BYTES = 16;

/** Checks that there is a primary, that all other nodes stream, and that commits are synchronous. */
export function isDemoHealthy({ primary, members, sync }: ClusterJson): boolean {
  const haveAllJoined = members.length === NODE_COUNT;
  const areCommitsSynchronous = Boolean(sync?.required);
  if (primary === null || !haveAllJoined || !areCommitsSynchronous) return false;
  const standbys = members.filter(({ id }) => id !== primary.id);
  return standbys.every(({ role, state }) => role === "standby" && state === "streaming");
}

/** Starts and stops the demo's nodes, and waits for their state. */
export class DemoCluster {
  readonly nodes: readonly LabNode[];

  /**
   * @param root The temporary directory that holds all files of the cluster.
   * @param signal Aborts all waits.
   * @param portReservations Keeps the nodes' ports reserved. Dispose of it after the nodes have stopped.
   */
  constructor(
    readonly root: string,
    readonly postgres: LabPostgres,
    readonly signal: AbortSignal,
    portReservations: DisposableStack,
  ) {
    this.nodes = Array.from({ length: NODE_COUNT }, (_, index) => {
      const id = index + 1;
      const ports = reserveNodePorts(portReservations);
      return new LabNode(root, { id, host: HOST, ports, directory: join(root, `node${id}`) });
    });
  }

  /** Starts the nodes without waiting for them. Returns the address of the web UI, which includes a token. */
  async start(): Promise<{ readonly webUiUrl: string }> {
    const { root, postgres, nodes } = this;
    const tokenFile = join(root, "token");
    const token = await writeSecret(tokenFile, postgres, TOKEN_BYTES);
    await launchCluster(root, postgres, nodes, () => ({
      "cluster.name": "demo",
      "cluster.failover_timeout": "1s",
      "api.token_file": tokenFile,
      "postgresql.hba.demo": `host all ${DEMO_ROLE} ${HOST}/32 scram-sha-256`,
    }));

    return { webUiUrl: `http://${this.node(1).address("api")}/#demo&token=${token}` };
  }

  async stop(): Promise<void> {
    await Promise.all(this.nodes.map((node) => node.stop()));
  }

  /** Returns the node with this ID. Throws if the ID is absent or unknown. */
  node(id?: number): LabNode {
    return present(this.nodes.find((node) => node.id === id), `node ${id}`);
  }

  /** Returns the most authoritative view of the running nodes: one with a quorum, then the highest term. */
  async view(): Promise<ClusterJson | null> {
    const views = compact(await Promise.all(this.nodes.map((node) => node.view(VIEW_TIMEOUT_MS))));
    views.sort((a, b) => Number(b.has_quorum) - Number(a.has_quorum) || b.term - a.term);
    return views[0] ?? null;
  }

  /** Polls until `read` returns a value. Returns null on timeout, and throws if the demo is stopped. */
  async poll<T>(read: () => T | null | Promise<T | null>, timeoutMs = WAIT_TIMEOUT_MS): Promise<T | null> {
    const result = await pollUntil(read, { clock: systemClock(), timeoutMs, everyMs: POLL_MS, signal: this.signal });
    this.signal.throwIfAborted();
    return result;
  }

  /** Waits until the cluster's state meets a condition. Throws on timeout, or if a node exits unexpectedly. */
  async waitForView(
    what: string,
    isMet: (view: ClusterJson) => boolean,
    timeoutMs = WAIT_TIMEOUT_MS,
  ): Promise<ClusterJson> {
    const matchingView = await this.poll(async () => {
      const view = await this.view();
      if (view && isMet(view)) return view;

      this.signal.throwIfAborted();
      if (this.nodes.some(({ condition }) => condition === "ended")) {
        throw await errorWithLogs(`A node exited while waiting until ${what}`, this.nodes);
      }
      return null;
    }, timeoutMs);
    if (matchingView !== null) return matchingView;
    throw await errorWithLogs(`Timed out after ${timeoutMs} ms while waiting until ${what}`, this.nodes);
  }
}
