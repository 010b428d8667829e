/**
 * Submits, lists and cancels jobs. A job is a switchover, a site switch or a rolling restart that is stored in the
 * Raft log and run by the leader, so it outlives the command that submitted it.
 *
 * @module
 */
import type { BodyFor } from "../../../server/api/mod.ts";
import type { JobJson } from "../../../server/operations/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { commandFailure } from "../../framework/failure.ts";
import { flagOption, optionalArgument } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { wholeNumberType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { followOperation } from "../follow.ts";
import { CONFIRM_OPTIONS } from "../options.ts";
import { type CtlSession, currentAuthor } from "../session.ts";
import { formatUtc, tableLines } from "../table.ts";

/** The commands that submit jobs. Each has the subcommands `jobs` and `cancel`. */
type JobCommand = "restart" | "switchover";

function commandOf({ kind }: JobJson): JobCommand {
  return kind === "restart" ? "restart" : "switchover";
}

async function fetchJobs({ client }: CtlSession): Promise<readonly JobJson[]> {
  return (await client.call("GET /v1/schedule")).jobs;
}

function hasEnded({ state }: JobJson): boolean {
  return state !== "waiting" && state !== "running";
}

function createJob(session: CtlSession, body: BodyFor<"POST /v1/schedule">): Promise<JobJson> {
  const request = { body: { ...body, author: currentAuthor(session) } };
  return session.client.call("POST /v1/schedule", request, "pgraft ctl restart jobs");
}

function jobHint(job: JobJson): string {
  return `Check the job with pgraft ctl restart jobs, or cancel it with pgraft ctl ${commandOf(job)} cancel ${job.id}`;
}

/** Submits a job, and prints the result. Waits for its end if it starts at once, or if `wait` is set. */
export async function submitJob(
  session: CtlSession,
  body: BodyFor<"POST /v1/schedule">,
  { wait }: { readonly wait: boolean },
): Outcome {
  const job = await createJob(session, body);
  if (job.at_ms !== null && !wait) {
    const schedule = `Job ${job.id}, ${escapeLine(job.description)}, starts at ${formatUtc(job.at_ms)}`;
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
      `${name} did not complete. ${ended.text}`,
      ...ended.nodes.map((id) => `${session.nameOf(id)} was already restarted`),
      "Run pgraft ctl status to see the current state",
    );
  }
  return ended;
}

function jobNote({ id, author, text }: JobJson): string {
  const origin = `Job ${id}, submitted by ${author}`;
  return escapeLine(text === "" ? origin : `${origin}: ${text}`);
}

function jobRow(job: JobJson): string[] {
  const start = job.at_ms === null ? "immediate" : formatUtc(job.at_ms);
  return [String(job.id), start, job.state, job.description];
}

async function activeJobIds(session: CtlSession, command: JobCommand): Promise<number[]> {
  const jobs = await fetchJobs(session);
  return jobs.filter((job) => commandOf(job) === command && !hasEnded(job)).map(({ id }) => id);
}

function cancelCommand(command: JobCommand, summary: string): CliCommand {
  return ctlCommand({
    path: `ctl ${command} cancel`,
    summary,
    examples: {
      [`pgraft ctl ${command} cancel`]: `Cancel all scheduled ${command}s`,
      [`pgraft ctl ${command} cancel 412`]: "Cancel one job",
    },
    options: { ...CONFIRM_OPTIONS, yes: flagOption("Ignored: this command does not ask for confirmation") },
    args: { job: optionalArgument(wholeNumberType("JOB", 1), `The job ID; by default all ${command}s`) },
    run: async ({ options, args }, session) => {
      const ids = args.job === null ? await activeJobIds(session, command) : [args.job];
      if (options.dryRun) {
        return await session.printDryRun(ids.map((id) => `Job ${id} will be canceled unless it has already finished.`));
      }

      const jobs: JobJson[] = [];
      for (const id of ids) jobs.push(await session.client.call("DELETE /v1/schedule/:id", { id }));
      const lines = jobs.map(({ id, text }) => escapeLine(`Job ${id}: ${text}`));
      await session.printSuccess({ jobs }, lines.join("\n") || `No ${command} is scheduled`);
    },
  });
}

export const JOB_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl restart jobs",
    aliases: ["ctl switchover jobs"],
    summary: "List scheduled, running and recent restarts and switchovers",
    about: [
      "switchover --at and restart --at schedule a job. The Raft leader runs one job at a time. A job fails if " +
      "automatic failover is paused at its start time, or if its start is delayed by 10 minutes.",
    ],
    examples: { "pgraft ctl restart jobs": "Check the result of a scheduled restart" },
    run: async (_call, session) => {
      const jobs = await fetchJobs(session);
      const rows = jobs.map(jobRow);
      const notes = jobs.map(jobNote);
      const lines = [...tableLines(["JOB", "START", "STATE", "OPERATION"], rows, session.paint), "", ...notes];
      await session.print({ jobs }, jobs.length === 0 ? "No jobs are scheduled" : lines.join("\n"));
    },
  }),
  cancelCommand("restart", "Cancel scheduled restarts, or the rest of a rolling restart"),
  cancelCommand("switchover", "Cancel scheduled switchovers; pgraft ctl restart jobs lists them"),
];
