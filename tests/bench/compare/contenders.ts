import { messageOf } from "../../../base/mod.ts";
import { startPgCluster } from "../../kits/postgres/mod.ts";
import { post } from "../../kits/postgres/scenario_kit.ts";
import { startAutoFailover } from "./auto_failover.ts";
import { startPatroni } from "./patroni.ts";
import type { ComparedCluster } from "./round.ts";

/** A tool with its settings. */
export interface Contender {
  readonly name: string;
  /** The programs that it needs. Each accepts `--version`. */
  programs(pgraft: readonly string[]): readonly (readonly string[])[];
  /** Each fault waits for a random time up to this, so that it is not in step with the tool's polling. */
  readonly maxDelayMs: number;
  start(binDir: string, pgraft: readonly string[]): Promise<ComparedCluster>;
}

/** What `docs/internals/comparison.md` compares. */
export const CONTENDERS: readonly Contender[] = [
  { name: "pgraft", programs: (pgraft) => [pgraft], maxDelayMs: 5000, start: startPgraft },
  {
    name: "pgraft-tuned",
    programs: (pgraft) => [pgraft],
    maxDelayMs: 2000,
    start: (binDir, pgraft) => startPgraft(binDir, pgraft, { "cluster-failover-timeout": "1s" }),
  },
  {
    name: "patroni",
    programs: () => [["patroni"], ["etcd"]],
    maxDelayMs: 10_000,
    start: (binDir) => startPatroni({ binDir }),
  },
  {
    name: "patroni-tuned",
    programs: () => [["patroni"], ["etcd"]],
    maxDelayMs: 2000,
    start: (binDir) => startPatroni({ binDir, settings: { ttl: 20, loop_wait: 1, retry_timeout: 3 } }),
  },
  {
    name: "pg_auto_failover",
    programs: () => [["pg_autoctl"]],
    maxDelayMs: 10_000,
    start: (binDir) => startAutoFailover(binDir, {}),
  },
  {
    name: "pg_auto_failover-tuned",
    programs: () => [["pg_autoctl"]],
    maxDelayMs: 2000,
    start: (binDir) =>
      startAutoFailover(binDir, {
        health_check_period: 1000,
        health_check_timeout: 1000,
        health_check_retry_delay: 500,
        node_considered_unhealthy_timeout: 3000,
        primary_demote_timeout: 3000,
      }),
  },
];

async function startPgraft(
  binDir: string,
  command: readonly string[],
  settings: Readonly<Record<string, string>> = {},
): Promise<ComparedCluster> {
  // The other tools do not raise their priority either.
  const flags = { "postgresql-bin-dir": binDir, "node-nice": "0", ...settings };
  const cluster = await startPgCluster({ isHandWritten: true, command, flags, areServices: true });
  return {
    ...cluster,
    settled: () =>
      cluster.settled().then(({ primary }) => primary, (error) => {
        throw new Error(`${messageOf(error)}\n${cluster.output()}`);
      }),
    switchover: async () => {
      const { primary } = await cluster.untilWritable();
      const answer = await post(primary, "/v1/switchover", {});
      if (answer.kind !== "ok") throw new Error(answer.detail);
    },
  };
}
