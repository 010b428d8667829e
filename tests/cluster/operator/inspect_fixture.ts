/**
 * The fixture and helpers for the steps of inspect_test.ts.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import type { FindingJson } from "../../../server/status/finding_schemas.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { type CliResult, type FakeIoOptions, runMain } from "../../kits/cli/cli_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";

/** A cluster of three nodes, by their roles. */
export interface Fixture {
  readonly cluster: PgCluster;
  readonly primary: PgNode;
  /** The standby that ctl connects to, so that every request about another node crosses a peer connection. */
  readonly local: PgNode;
  /** The other standby. */
  readonly remote: PgNode;
}

/** Options of `until()` for polls that run ctl, which is costly. */
export const POLLING = { longestPauseMs: 300 };

/** Waits until the cluster has a primary and two standbys, and returns them. */
export async function settledFixture(cluster: PgCluster): Promise<Fixture> {
  const { primary } = await cluster.settled();
  const [local, remote] = cluster.nodes.filter(({ id }) => id !== primary.id);
  assert(local && remote);
  return { cluster, primary, local, remote };
}

/** Runs a command line of ctl against the local standby. */
export function tryCtl({ local }: Fixture, line: string, io: FakeIoOptions = {}): Promise<CliResult> {
  const socket = join(local.agent.directory, "api.sock");
  return runMain(["ctl", "--api", socket, "-t", "60s", ...line.split(" ")], io);
}

/** Runs a command with `--json`, and parses its output. */
export async function ctlJson<T>(fixture: Fixture, line: string): Promise<T> {
  return JSON.parse((await tryCtl(fixture, `${line} --json`)).out);
}

/**
 * Repeats a command until all patterns match, and returns its standard output. The patterns are regular expressions,
 * and are matched against its output and errors, followed by `exit CODE`.
 */
export function untilOutput(fixture: Fixture, line: string, ...patterns: (string | RegExp)[]): Promise<string> {
  return until(async () => {
    const { code, out, err } = await tryCtl(fixture, line);
    for (const pattern of patterns) assertMatch(`${out}${err}exit ${code}`, new RegExp(pattern));
    return out;
  }, { what: `${line} shows ${patterns}`, ...POLLING });
}

/** Repeats a command until it succeeds, and returns its standard output. */
export function untilSuccess(fixture: Fixture, line: string): Promise<string> {
  return untilOutput(fixture, line, /exit 0$/);
}

/** A finding of the severity `problem`, by its code and its node. One about the whole cluster has no node. */
interface Problem {
  readonly code: string;
  readonly node?: PgNode;
}

/** Waits until `ctl health` has just these problems, and returns them. */
export function untilProblems(fixture: Fixture, expected: readonly Problem[]): Promise<FindingJson[]> {
  return until(async () => {
    const { findings } = await ctlJson<ClusterJson>(fixture, "health");
    // The machine's disk may be nearly full, and the steps for the support report break archive_command.
    const problems = findings.filter(({ severity, code }) =>
      severity === "problem" && code !== "disk" && code !== "archive_command"
    );
    assertEquals(
      problems.map(({ code, member_id }) => ({ code, member_id })),
      expected.map(({ code, node }) => ({ code, member_id: node?.id ?? null })),
    );
    return problems;
  }, { what: `the problems are [${expected.map(({ code }) => code)}]`, ...POLLING });
}

/** Asserts that no line is longer than 80 columns, except for suggested commands, which begin with `$`. */
export function assertFits80Columns(text: string): void {
  assertEquals(text.match(/^(?! +\$ ).{81}/m), null);
}
