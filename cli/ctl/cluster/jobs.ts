/**
 * Submits, lists and cancels jobs. A job is a switchover, a site switch or a rolling restart that is stored in the
 * Raft log and run by the leader, so it outlives the command that submitted it.
 *
 * @module
 */
import type { BodyFor } from "../../../server/api/mod.ts";
import type { JobJson } from "../../../server/ha/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { commandFailure } from "../../framework/failure.ts";
import { flagOption, requiredArgument } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { valueType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { followOperation } from "../follow.ts";
import { CONFIRM_OPTIONS } from "../options.ts";
import { type CtlSession, currentAuthor } from "../session.ts";
import { formatUtc, tableLines } from "../table.ts";

const JOB_TYPE = valueType(
  "JOB",
  "switchover, restart or a job's number",
  (text) => /^(?:switchover|restart|\d+)$/.exec(text)?.[0],
  ["switchover", "restart"],
);

async function fetchJobs({ client }: CtlSession): Promise<readonly JobJson[]> {
  return (await client.call("GET /v1/schedule")).jobs;
}

function hasEnded({ state }: JobJson): boolean {
  return state !== "waiting" && state !== "running";
}

function createJob(session: CtlSession, body: BodyFor<"POST /v1/schedule">): Promise<JobJson> {
  const request = { body: { ...body, author: currentAuthor(session) } };
  return session.client.call("POST /v1/schedule", request, "pgraft ctl job list");
}

function jobHint({ id }: JobJson): string {
  return `pgraft ctl job list shows it; pgraft ctl job cancel ${id} cancels it`;
}

/** Submits a job, and prints the result. Waits for its end if it starts at once, or if `wait` is set. */
export async function submitJob(
  session: CtlSession,
  body: BodyFor<"POST /v1/schedule">,
  { wait }: { readonly wait: boolean },
): Outcome {
  const job = await createJob(session, body);
  if (job.at_ms !== null && !wait) {
    const schedule = `Job ${job.id}, ${escapeLine(job.what)}, starts at ${formatUtc(job.at_ms)}`;
    return await session.printSuccess(job, [schedule, jobHint(job)]);
  }

  const ended = await followJob(session, job);
  await session.printSuccess(ended, escapeLine(ended.text));
}

/** Runs a job as one step of a longer command, and reports its end as progress. */
export async function runJobAsStep(session: CtlSession, body: BodyFor<"POST /v1/schedule">): Promise<void> {
  const ended = await followJob(session, await createJob(session, body));
  await session.note(ended.text);
}

/** Waits for a job's end, and throws unless it has succeeded. */
async function followJob(session: CtlSession, job: JobJson): Promise<JobJson> {
  const name = `Job ${job.id}`;
  const ended = await followOperation(session, {
    name,
    hint: jobHint(job),
    poll: async () => {
      // The contacted node may not have applied the new job yet.
      const current = (await fetchJobs(session)).find(({ id }) => id === job.id) ?? job;
      return hasEnded(current) ? { state: "done", result: current } : { state: "running", text: current.text };
    },
  });
  if (ended.state !== "done") {
    throw commandFailure(
      `${name} has not finished. ${ended.text}`,
      ...ended.nodes.map((id) => `${session.nameOf(id)} was restarted before that`),
      "pgraft ctl status shows the cluster as it is now",
    );
  }
  return ended;
}

function jobNote({ id, author, text }: JobJson): string {
  const origin = `${id}, by ${author}`;
  return escapeLine(text === "" ? origin : `${origin}: ${text}`);
}

function jobRow(job: JobJson): string[] {
  const start = job.at_ms === null ? "at once" : formatUtc(job.at_ms);
  return [String(job.id), start, job.state, job.what];
}

/** Resolves a job's number, or a kind of job, to the IDs to cancel. */
async function selectJobs(session: CtlSession, selector: string): Promise<number[]> {
  if (/^\d/.test(selector)) return [Number(selector)];
  const jobs = await fetchJobs(session);
  return jobs.filter((job) => job.kind === selector && !hasEnded(job)).map(({ id }) => id);
}

export const JOB_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl job",
    heading: "Administer",
    summary: "Scheduled and running switchovers and restarts",
    examples: { "pgraft ctl job list": "List them" },
  },
  ctlCommand({
    path: "ctl job list",
    aliases: ["ctl schedule"],
    summary: "List scheduled and running switchovers and restarts, and how the last ended",
    about: [
      "switchover --at and restart --at add a job. The leader runs one at a time. " +
      "A job fails if the cluster is paused at its time, or if it is delayed by 10 minutes.",
    ],
    examples: { "pgraft ctl job list": "See whether last night's restart has worked" },
    run: async (_call, session) => {
      const jobs = await fetchJobs(session);
      const rows = jobs.map(jobRow);
      const notes = jobs.map(jobNote);
      const lines = [...tableLines(["JOB", "START", "STATE", "WHAT"], rows, session.paint), "", ...notes];
      await session.print({ jobs }, jobs.length === 0 ? "Nothing is scheduled" : lines.join("\n"));
    },
  }),
  ctlCommand({
    path: "ctl job cancel",
    summary: "Cancel scheduled switchovers or restarts, or the rest of a rolling restart",
    examples: {
      "pgraft ctl job cancel switchover": "Cancel all scheduled switchovers",
      "pgraft ctl job cancel 412": "Cancel one job",
    },
    options: { ...CONFIRM_OPTIONS, yes: flagOption("Has no effect: it does not ask") },
    args: { what: requiredArgument(JOB_TYPE, JOB_TYPE.allowed) },
    run: async ({ options, args }, session) => {
      const { what } = args;
      const ids = await selectJobs(session, what);
      if (options.dryRun) {
        return await session.printDryRun(ids.map((id) => `Job ${id} is cancelled unless it has ended.`));
      }

      const jobs: JobJson[] = [];
      for (const id of ids) jobs.push(await session.client.call("DELETE /v1/schedule/:id", { id }));
      const lines = jobs.map(({ id, text }) => escapeLine(`Job ${id}: ${text}`));
      await session.printSuccess({ jobs }, lines.join("\n") || `No ${what} is scheduled`);
    },
  }),
];
