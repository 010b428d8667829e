import { every, present, readProcessStat, systemClock, type Timer } from "../../../base/mod.ts";
import { okValue } from "../../kits/nodes/mod.ts";
import { type PgCluster, type PgNode, startPgCluster, type WireAddress } from "../../kits/postgres/mod.ts";
import { drawTrace, readTrace } from "../failover/trace.ts";
import type { Contender, Setup } from "./contender.ts";
import { ask, LONG_MS, poll } from "./sql.ts";

const SAMPLE_MS = 25;
/** The unit of processor time in /proc. */
const TICK_MS = 10;

/** A cluster, through the same operations. */
export class ByPgraft implements Contender {
  readonly cluster: PgCluster;
  #primary: PgNode;
  #killed: PgNode | null = null;
  /** When the nodes' own processes have used processor time, and how much. */
  readonly #used: { readonly atMs: number; readonly ms: number }[] = [];
  readonly #sampler: Timer;

  constructor(cluster: PgCluster) {
    this.cluster = cluster;
    this.#primary = cluster.node(1);
    const last = new Map<number, number>();
    this.#sampler = every(systemClock(), SAMPLE_MS, () => {
      for (const { pid } of cluster.nodes.map(({ agent }) => agent.process())) {
        const ticks = readProcessStat(pid)?.cpuTicks ?? 0;
        const ms = (ticks - (last.get(pid) ?? 0)) * TICK_MS;
        if (ms > 0) this.#used.push({ atMs: performance.now(), ms });
        last.set(pid, ticks);
      }
    });
  }

  static async start(
    { members, parameters, dir }: Setup,
    command: readonly string[],
    flags: Readonly<Record<string, string>>,
  ): Promise<ByPgraft> {
    const options = { isHandWritten: true, areServices: true, size: members, parameters, command, flags };
    return new ByPgraft(await startPgCluster({ ...options, ...dir && { directory: dir } }));
  }

  hosts(): WireAddress[] {
    return this.cluster.hosts();
  }

  async primaryPort(): Promise<number> {
    this.#primary = (await this.cluster.untilWritable(0, LONG_MS)).primary;
    return this.#primary.port;
  }

  killPrimary(): Promise<number> {
    this.#killed = this.#primary;
    return this.#killed.kill();
  }

  rejoin(): Promise<void> {
    return Promise.resolve(this.#killed?.restart());
  }

  async switchOver(): Promise<void> {
    okValue(await this.#primary.agent.client.request("POST", "/v1/switchover", {}, { timeoutMs: LONG_MS }));
  }

  async killAll(): Promise<void> {
    for (const node of this.cluster.nodes) node.freeze();
    await Promise.all(this.cluster.nodes.map((node) => node.kill()));
  }

  /** Until the first commit. Each try costs the servers a process, so the nodes' logs say when to begin. */
  async powerOn(): Promise<void> {
    const { nodes } = this.cluster;
    for (const node of nodes) node.restart();
    const { port } = await poll(() =>
      nodes.find(({ agent }) => agent.process().output().includes("code=accepting_connections role=primary")) ?? null
    );
    await poll(() => ask(port, "select pg_logical_emit_message(true, 'bench', '')"));
  }

  /** Asks for a standby's clone, and returns that standby. */
  async beginClone(): Promise<PgNode> {
    const node = present(this.cluster.nodes.findLast((one) => one !== this.#primary), "a standby");
    okValue(await node.agent.client.request("POST", `/v1/nodes/${node.id}/reinit`, {}));
    return node;
  }

  async clone(): Promise<void> {
    const { id } = await this.beginClone();
    await poll(async () => {
      const { task } = (await this.cluster.view()).members.find((one) => one.id === id) ?? {};
      return task?.state === "done" || null;
    }, 100);
  }

  async settle(): Promise<void> {
    this.#primary = (await this.cluster.settled(LONG_MS)).primary;
  }

  trace(startMs: number, lengthMs: number): string {
    const within = this.#used.filter(({ atMs }) => atMs > startMs && atMs <= startMs + lengthMs);
    const usedMs = within.reduce((sum, { ms }) => sum + ms, 0);
    const steps = readTrace(this.cluster, performance.timeOrigin + startMs, lengthMs);
    const picture = steps.length > 0 ? drawTrace(steps, lengthMs) : "";
    return `${picture}  The nodes' own processes used ${usedMs} ms of processor time meanwhile.\n`;
  }

  [Symbol.asyncDispose](): Promise<void> {
    this.#sampler.cancel();
    return Promise.resolve(this.cluster[Symbol.asyncDispose]());
  }
}
