/**
 * What the gate and the release read from Git. Both look only at the commits since the last release.
 *
 * A candidate is a commit that changes shipped code. A result belongs to the newest candidate, so commits of tests,
 * documentation or the record do not interrupt a run that takes several days.
 *
 * @module
 */
import { runTool } from "../../kits/programs.ts";

export interface Candidate {
  readonly commit: string;
  readonly subject: string;
  /** Whether it changes Raft or the failover protocol by more than comments. */
  readonly changesProtocol: boolean;
}

export interface History {
  /** Oldest first. */
  readonly candidates: readonly Candidate[];
  /** For each job, the newest commit that names it in a {@linkcode FIX_TRAILER}. */
  readonly fixes: ReadonlyMap<string, string>;
}

export const FIX_TRAILER = "Fixes-job";

const COMMIT_ID_LENGTH = 9;
const NOT_SHIPPED = ["tests", "docs", ".ci", ".github", "*_test.ts", "*.md"].map((path) => `:!${path}`);
const PROTOCOL_FOLDERS = ["raft", "pg", "server/ha"];
/** A line that is neither empty nor part of a comment. */
const CODE_LINE = "^ *([^ /*]|\\*[^ /])";
/** The files to which the gate and its jobs append results. */
const RECORDS = "tests/*.jsonl";

/** Reads the history of HEAD. The tags of prereleases, and that of `version` itself, do not end it. */
export async function readHistory(root: string, version: string): Promise<History> {
  const unreleased = ["--reverse", "HEAD", "--not", `--exclude=v${version}`, "--exclude=v*-*", "--tags=v*"];
  const log = async (format: string, ...filters: string[]): Promise<(readonly [commit: string, text: string])[]> => {
    const output = await runTool(["git", "log", `--format=%H ${format}`, ...unreleased, ...filters], { cwd: root });
    const lines = output.split("\n").filter((line) => line !== "");
    return lines.map((line) => [line.slice(0, COMMIT_ID_LENGTH), line.replace(/^\w+ ?/, "")]);
  };

  const shipped = await log("%s", "--", ...NOT_SHIPPED);
  const protocol = new Map(await log("%s", `-G${CODE_LINE}`, "--", ...PROTOCOL_FOLDERS, ...NOT_SHIPPED));
  const fixes = await log(`%(trailers:key=${FIX_TRAILER},valueonly,separator=%x20)`, `--grep=^${FIX_TRAILER}:`);
  return {
    candidates: shipped.map(([commit, subject]) => ({ commit, subject, changesProtocol: protocol.has(commit) })),
    fixes: new Map(fixes.flatMap(([commit, jobs]) => jobs.split(" ").map((job) => [job, commit]))),
  };
}

/** Returns the commit that is checked out; null if any file but the records differs from it. */
export async function readCleanCommit(root: string): Promise<string | null> {
  const changes = await runTool(["git", "status", "--porcelain", "--", `:!${RECORDS}`], { cwd: root });
  if (changes !== "") return null;
  return (await runTool(["git", "rev-parse", "HEAD"], { cwd: root })).slice(0, COMMIT_ID_LENGTH);
}
