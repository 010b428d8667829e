/**
 * The release criteria of docs/releasing.md, as far as the record and the history can show them. A person judges the
 * rest: the rating of a defect, whether a failure lost a commit, and which jobs belong to a changed feature.
 *
 * @module
 */
import { dirname } from "node:path";
import { type Candidate, FIX_TRAILER } from "../gate/history.ts";
import { matches } from "../gate/jobs.ts";
import { openFailure, type Run } from "../gate/record.ts";

interface Job {
  readonly name: string;
  readonly suite: "gate" | "soak";
}

/** The state of the source tree that a release is made from. */
export interface ReleaseSource {
  readonly version: string;
  readonly changelog: string;
  /** The tags of the current commit. */
  readonly tags: readonly string[];
  readonly isClean: boolean;
  /** Whether the program imports a stand-in instead of its `@std` package. */
  readonly hasStandIns: boolean;
  readonly jobs: readonly Job[];
  /** The candidates since the last release, oldest first. */
  readonly candidates: readonly Candidate[];
  /** The runs on those candidates, oldest first. */
  readonly runs: readonly Run[];
}

/** The folders whose failures the release notes cannot excuse (criterion 2). */
const MUST_PASS = ["incidents", "health/matrix"];
export const PASSES_FOR_UNKNOWN_CAUSE = 10;
/** How many jobs a message names before it counts the rest. */
const MAX_NAMED_JOBS = 5;

/** Lists what must be done before this tree can be released. */
export function releaseBlockers(source: ReleaseSource): string[] {
  const { version, tags } = source;
  const blockers: string[] = [];
  if (changelogSection(source) === "") blockers.push(`Add the section [${version}] to CHANGELOG.md`);
  // A prerelease needs only `.ci/run`, which the workflow runs (criterion 5).
  if (!isPrerelease(version)) blockers.push(...missingRuns(source), ...unexplainedFailures(source));
  if (!source.isClean) blockers.push("Commit all changes");
  if (!tags.includes(`v${version}`)) blockers.push(`Tag the commit as v${version}`);
  if (source.hasStandIns) blockers.push("Replace the stand-ins for @std: deno task jsr");
  return blockers;
}

/** The changelog's section for the version, followed by the commit of the complete run and what changed afterward. */
export function releaseNotes(source: ReleaseSource): string {
  const section = changelogSection(source);
  const complete = findCompleteRun(source);
  if (!complete) return section;

  const changes = complete.later.map(({ commit, subject }) => `- ${commit} ${subject}`);
  const afterward = changes.length === 0
    ? "No shipped code changed afterward."
    : `These commits changed shipped code afterward:\n\n${changes.join("\n")}`;
  return `${section}\n\n### Tested commit\n\nAll release tests ran on commit ${complete.commit}. ${afterward}`;
}

function changelogSection({ changelog, version }: ReleaseSource): string {
  const section = changelog.split(/^## /m).find((text) => text.startsWith(`[${version}]`));
  return section?.replace(/.*/, "").trim() ?? "";
}

function isPrerelease(version: string): boolean {
  return version.includes("-");
}

/** A patch release needs no soak. */
function requiredJobs({ version, jobs }: ReleaseSource): readonly Job[] {
  const isPatchRelease = !/^\d+\.\d+\.0(?!\d)/.test(version);
  return isPatchRelease ? gateJobs(jobs) : jobs;
}

function gateJobs(jobs: readonly Job[]): Job[] {
  return jobs.filter(({ suite }) => suite === "gate");
}

/** The names of the jobs that have no result on a candidate. */
function notRunOn(candidate: Candidate | undefined, jobs: readonly Job[], runs: readonly Run[]): string[] {
  const done = new Set(runs.filter((run) => run.candidate === candidate?.commit).map(({ job }) => job));
  return jobs.map(({ name }) => name).filter((name) => !done.has(name));
}

/** Finds the newest candidate on which every required job has a result, and the candidates after it. */
function findCompleteRun(source: ReleaseSource): { commit: string; later: Candidate[] } | null {
  const { candidates, runs } = source;
  const complete = candidates.findLast((candidate) => notRunOn(candidate, requiredJobs(source), runs).length === 0);
  return complete ? { commit: complete.commit, later: candidates.slice(candidates.indexOf(complete) + 1) } : null;
}

/** Criteria 3 and 4: one complete run, and what runs again after a later change. */
function missingRuns(source: ReleaseSource): string[] {
  const { jobs, candidates, runs } = source;
  const newest = candidates.at(-1);
  const complete = findCompleteRun(source);
  if (!complete) {
    const missing = formatJobs(notRunOn(newest, requiredJobs(source), runs));
    return [`The record has no complete run. Run deno task gate and deno task soak for ${missing}`];
  }

  const blockers: string[] = [];
  const failedJobs = runs.filter(({ result }) => result === "failed").map(({ job }) => job);
  const selectors = ["sim", ...failedJobs, ...failedJobs.map(dirname)];
  const affected = requiredJobs(source).filter((job) => selectors.some((name) => matches(job, name)));
  const notRepeated = notRunOn(newest, affected, runs);
  if (notRepeated.length > 0) {
    blockers.push(`Shipped code has changed since the complete run. Run these again: ${formatJobs(notRepeated)}`);
  }

  // One more pass is enough, even if the protocol changes again after it.
  const protocolChange = complete.later.find(({ changesProtocol }) => changesProtocol);
  if (!protocolChange) return blockers;
  const sinceChange = candidates.slice(candidates.indexOf(protocolChange));
  const hasSecondPass = sinceChange.some((candidate) => notRunOn(candidate, gateJobs(jobs), runs).length === 0);
  if (!hasSecondPass) blockers.push(`Commit ${protocolChange.commit} changed the protocol. Run the whole gate again`);
  return blockers;
}

/** Criteria 2 and 3: each failure is fixed, or the release notes list it as "- `JOB`: CAUSE". */
function unexplainedFailures(source: ReleaseSource): string[] {
  const { jobs, runs } = source;
  const notes = changelogSection(source).split("\n");
  return jobs.flatMap((job) => {
    const { name } = job;
    const failure = openFailure(runs, name);
    if (!failure) return [];

    const fix = `Commit a fix with "${FIX_TRAILER}: ${name}", and run the job again`;
    if (MUST_PASS.some((folder) => matches(job, folder))) return [`${name} has failed, and must pass. ${fix}`];
    const item = `- \`${name}\`: `;
    const cause = notes.find((line) => line.startsWith(item))?.slice(item.length);
    if (!cause) return [`The failure of ${name} is unexplained. ${fix}, or list its cause in CHANGELOG.md`];

    const passes = runs.slice(runs.indexOf(failure) + 1).filter((run) => run.job === name).length;
    if (!/^unknown cause/i.test(cause) || passes >= PASSES_FOR_UNKNOWN_CAUSE) return [];
    return [`${name} failed for an unknown cause, and has only ${passes} of ${PASSES_FOR_UNKNOWN_CAUSE} passes since`];
  });
}

function formatJobs(names: readonly string[]): string {
  const named = names.slice(0, MAX_NAMED_JOBS).join(", ");
  return names.length > MAX_NAMED_JOBS ? `${named} and ${names.length - MAX_NAMED_JOBS} more` : named;
}
