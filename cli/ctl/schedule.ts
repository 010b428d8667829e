import {
  JOB_RESPONSE,
  type JobJson,
  SCHEDULE_RESPONSE,
} from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import { flagOption, requiredArgument } from "../options.ts";
import { parsedValue } from "../../base/mod.ts";
import { escapeLine } from "../style.ts";
import { currentAuthor } from "./config_changes.ts";
import { CONFIRM_OPTIONS, mayProceed } from "./confirmation.ts";
import { followWork } from "./progress.ts";
import {
  ctlCommand,
  type CtlSession,
  printResult,
  printSuccess,
} from "./session.ts";
import { AT_OPTION } from "./start_time.ts";
import { formatUtc, tableLines } from "./table.ts";

/** The options of a command that can be scheduled. */
export const SCHEDULE_OPTIONS = {
  at: AT_OPTION,
  wait: flagOption({ help: "With --at: wait for the end, until --timeout" }),
  ...CONFIRM_OPTIONS,
};

async function fetchJobs({ client }: CtlSession): Promise<readonly JobJson[]> {
  return (await client.get(SCHEDULE_RESPONSE, "/v1/schedule")).jobs;
}

function hasEnded({ state }: JobJson): boolean {
  return state !== "waiting" && state !== "running";
}

/** The line of a confirmation that names the time, if there is one. */
export function startTimeLines(atMs: number | null): string[] {
  return atMs === null ? [] : [`This happens at ${formatUtc(atMs)}.`];
}

/** Hands a job to the cluster. Waits for its end if it starts at once, or if `wait` is set. */
export async function submitJob(
  session: CtlSession,
  body: object,
  wait: boolean,
): Promise<number> {
  const job = await session.client.call(JOB_RESPONSE, {
    method: "POST",
    path: "/v1/schedule",
    body: { ...body, author: currentAuthor(session) },
    isIdempotent: false,
    checkCommand: "pgraft ctl schedule",
  });
  const name = `Job ${job.id}`;
  const hint =
    `pgraft ctl schedule shows it; pgraft ctl flush ${job.id} cancels it`;
  if (job.at_ms !== null && !wait) {
    await printSuccess(
      session,
      job,
      `${name}, ${escapeLine(job.what)}, starts at ${
        formatUtc(job.at_ms)
      }\n${hint}`,
    );
    return EXIT.ok;
  }
  const ended = await followWork(session, {
    name,
    hint,
    look: async () => {
      const now = (await fetchJobs(session)).find(({ id }) => id === job.id) ??
        job;
      return hasEnded(now)
        ? { text: "", result: now }
        : { text: now.text, result: null };
    },
  });
  if (ended.state !== "done") {
    throw new CommandFailure(
      `${name} has not finished. ${ended.text}`,
      EXIT.failure,
      [
        ...ended.nodes.map((id) => `Node ${id} was restarted before that`),
        "pgraft ctl status shows the cluster as it is now",
      ],
    );
  }
  await printSuccess(session, ended, escapeLine(ended.text));
  return EXIT.ok;
}

const SCHEDULE: CliCommand = ctlCommand({
  path: "ctl schedule",
  summary:
    "List scheduled and running switchovers and restarts, and how the last ended",
  about: [
    "switchover --at and restart --at add a job. The leader runs one at a time. " +
    "A job fails if the cluster is paused at its time, or if it is delayed by 10 minutes.",
  ],
  examples: [{
    line: "pgraft ctl schedule",
    does: "See whether last night's restart has worked",
  }],
  options: {},
  args: {},
  run: async (_call, session) => {
    const jobs = await fetchJobs(session);
    const rows = jobs.map((
      { id, at_ms: atMs, what, state },
    ) => [
      String(id),
      atMs === null ? "at once" : formatUtc(atMs),
      state,
      what,
    ]);
    const notes = jobs.map(({ id, author, text }) =>
      escapeLine(`${id}, by ${author}${text && `: ${text}`}`)
    );
    const lines = [
      ...tableLines(["JOB", "START", "STATE", "WHAT"], rows, session.paint),
      "",
      ...notes,
    ];
    await printResult(
      session,
      { jobs },
      jobs.length === 0 ? "Nothing is scheduled" : lines.join("\n"),
    );
    return EXIT.ok;
  },
});

const FLUSH: CliCommand = ctlCommand({
  path: "ctl flush",
  summary:
    "Cancel scheduled switchovers or restarts, or the rest of a rolling restart",
  examples: [{
    line: "pgraft ctl flush switchover",
    does: "Cancel all scheduled switchovers",
  }, { line: "pgraft ctl flush 412", does: "Cancel one job" }],
  options: {
    ...CONFIRM_OPTIONS,
    yes: flagOption({ help: "Has no effect: flush does not ask" }),
  },
  args: {
    what: requiredArgument({
      placeholder: "JOB",
      allowed: "switchover, restart or a job's number",
      offer: ["switchover", "restart"],
      parse: (text) =>
        parsedValue(/^(?:switchover|restart|\d+)$/.exec(text)?.[0]),
    }, "switchover, restart or a job's number"),
  },
  run: async ({ options: { dryRun }, args: { what } }, session) => {
    const ids = /^\d/.test(what)
      ? [Number(what)]
      : (await fetchJobs(session)).filter((job) =>
        job.kind === what && !hasEnded(job)
      ).map(({ id }) => id);
    if (
      !await mayProceed(
        session,
        { yes: true, dryRun },
        ids.map((id) => `Job ${id} is cancelled unless it has ended.`),
      )
    ) return EXIT.ok;
    const jobs: JobJson[] = [];
    for (const id of ids) {
      jobs.push(
        await session.client.call(JOB_RESPONSE, {
          method: "DELETE",
          path: `/v1/schedule/${id}`,
          isIdempotent: true,
        }),
      );
    }
    const lines = jobs.map(({ id, text }) => escapeLine(`Job ${id}: ${text}`));
    await printSuccess(
      session,
      { jobs },
      lines.join("\n") || `No ${what} is scheduled`,
    );
    return EXIT.ok;
  },
});

/** The commands that list and cancel jobs. */
export const SCHEDULE_COMMANDS: readonly CliCommand[] = [SCHEDULE, FLUSH];
