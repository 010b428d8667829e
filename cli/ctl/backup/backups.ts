/**
 * The commands that list, create, verify and delete base backups. Creating and verifying are jobs of the cluster,
 * which continue if `ctl` exits.
 *
 * @module
 */
import type { BodyFor } from "../../../server/api/mod.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { commandFailure } from "../../framework/failure.ts";
import { flagOption, optionalArgument, requiredArgument } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { textType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { followOperation } from "../follow.ts";
import { CONFIRM_OPTIONS, waitTimeoutOption } from "../options.ts";
import type { CtlSession } from "../session.ts";
import { archiveSummaryLines, backupLines, backupTableLines, formerArchiveLines, otherArchiveLines } from "./format.ts";

/** The command that hints recommend for checking on backups and their jobs. */
export const BACKUP_LIST_LINE = "pgraft ctl backup list";

const BACKUP_TYPE = textType("BACKUP");
const WAIT_OPTIONS = { timeout: waitTimeoutOption(24 * 60) };

/** Starts a backup or a test restore, and waits for its result. */
async function runJob(session: CtlSession, body: BodyFor<"POST /v1/backup-job">): Outcome {
  const started = await session.client.call("POST /v1/backup-job", { body }, BACKUP_LIST_LINE);
  const name = `Job ${started.id}`;
  const ended = await followOperation(session, {
    name,
    hint: `Check progress with ${BACKUP_LIST_LINE}, or cancel with pgraft ctl backup cancel`,
    poll: async () => {
      const { jobs } = await session.client.call("GET /v1/backups");
      // The contacted node may not have applied the new job yet.
      const job = jobs.find(({ id }) => id === started.id) ?? started;
      if (job.state === "done" || job.state === "failed") return { state: "done", result: job };
      return { state: "running", text: job.text && `${session.nameOf(job.node_id)}: ${job.text}` };
    },
  });

  const wasAssigned = ended.node_id !== 0;
  const where = wasAssigned ? ` on ${session.nameOf(ended.node_id)}` : "";
  if (ended.state === "failed") throw commandFailure(`${name} failed${where}. ${ended.text}`);
  await session.printSuccess(ended, escapeLine(ended.text));
}

export const BACKUP_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl backup",
    summary: "Set up, create, verify and restore backups",
    examples: { [BACKUP_LIST_LINE]: "Show the recovery window and the base backups" },
  },
  ctlCommand({
    path: "ctl backup list",
    summary: "Show the recovery window and list the base backups",
    examples: { [BACKUP_LIST_LINE]: "Show the earliest and latest restorable times" },
    run: async (_call, session) => {
      const response = await session.client.call("GET /v1/backups");
      const { backups } = response;
      const lines = [...archiveSummaryLines(session, response)].map(escapeLine);
      if (backups.length > 0) lines.push("", ...backupTableLines(backups, session.paint));
      lines.push(...[...formerArchiveLines(response), ...otherArchiveLines(response)].map(escapeLine));
      // CSV can hold only one list.
      await session.print(session.output === "csv" ? { backups } : response, lines);
    },
  }),
  ctlCommand({
    path: "ctl backup show",
    summary: "Show the details of a base backup",
    examples: { "pgraft ctl backup show": "Show the latest backup" },
    args: { backup: optionalArgument(BACKUP_TYPE, "The backup ID or name; by default the latest backup") },
    run: async ({ args }, session) => {
      const { backups } = await session.client.call("GET /v1/backups");
      const backup = args.backup === null
        ? backups.at(-1)
        : backups.findLast(({ id, name }) => id === args.backup || name === args.backup);
      if (!backup) throw commandFailure(`Backup not found; list the backups with ${BACKUP_LIST_LINE}`);
      await session.print(backup, backupLines(session, backup));
    },
  }),
  ctlCommand({
    path: "ctl backup create",
    summary: "Take a base backup of the primary now",
    about: [
      "The backup is incremental if the previous one was taken from the same data directory. Named backups also " +
      "expire, unless you use --keep.",
    ],
    examples: { "pgraft ctl backup create before-migration": "Take a named backup and wait for it to finish" },
    options: {
      full: flagOption("Take a full backup"),
      keep: flagOption("Keep the backup permanently"),
      ...WAIT_OPTIONS,
    },
    args: { name: optionalArgument(textType("NAME"), "A name for the backup, usable in place of its ID") },
    run: ({ options, args }, session) =>
      runJob(session, { kind: options.full ? "full" : "incremental", name: args.name, keep: options.keep }),
  }),
  ctlCommand({
    path: "ctl backup keep",
    summary: "Keep a base backup permanently",
    about: [
      "The backups that it depends on are also kept. After keep_for has passed, the backup can still be restored " +
      "by ID or name, but without point-in-time recovery.",
    ],
    examples: { "pgraft ctl backup keep end-of-year": "Prevent the backup from expiring" },
    options: { off: flagOption("Allow the backup to expire again") },
    args: { backup: requiredArgument(BACKUP_TYPE, "The backup ID or name") },
    run: async ({ options, args }, session) => {
      const backup = await session.client.call("PUT /v1/backups/:backup/keep", {
        ...args,
        body: { keep: !options.off },
      });
      await session.printSuccess(
        backup,
        escapeLine(`Backup ${backup.id} ${options.off ? "will expire normally" : "will be kept permanently"}`),
      );
    },
  }),
  ctlCommand({
    path: "ctl backup verify",
    summary: "Verify a backup's files and data pages with a test restore",
    examples: { "pgraft ctl backup verify": "Verify that the latest state can be restored" },
    options: WAIT_OPTIONS,
    args: {
      backup: optionalArgument(BACKUP_TYPE, "The backup ID or name; by default the latest backup and all later WAL"),
    },
    run: ({ args }, session) => runJob(session, { kind: "test", backup: args.backup }),
  }),
  ctlCommand({
    path: "ctl backup cancel",
    summary: "Cancel the backup or test restore in progress",
    about: ["A canceled job counts as failed, so a scheduled job is retried."],
    examples: { "pgraft ctl backup cancel": "Cancel the running backup and remove its partial files" },
    run: async (_call, session) => {
      const job = await session.client.call("DELETE /v1/backup-job", {}, BACKUP_LIST_LINE);
      await session.printSuccess(job, escapeLine(`Canceled job ${job.id}`));
    },
  }),
  ctlCommand({
    path: "ctl backup delete",
    summary: "Delete a base backup before it expires",
    about: [
      "You cannot delete a backup that another backup depends on, the latest tested backup, or the last backup " +
      "that can restore the latest state.",
    ],
    examples: { "pgraft ctl backup delete before-migration": "Delete a backup by name" },
    options: CONFIRM_OPTIONS,
    args: { backup: requiredArgument(BACKUP_TYPE, "The backup ID or name") },
    run: async ({ options, args }, session) => {
      // The dry run resolves a name to an ID, so that exactly the confirmed backup is deleted.
      const { id } = await session.client.call("DELETE /v1/backups/:backup", { backup: args.backup, dry_run: true });
      const warning = [
        `Backup ${id} will be deleted. If it is the oldest, the recovery window will start at the next backup.`,
      ];
      if (!await session.mayProceed(options, warning)) return;
      const backup = await session.client.call("DELETE /v1/backups/:backup", { backup: id }, BACKUP_LIST_LINE);
      await session.printSuccess(backup, escapeLine(`Deleted backup ${id}`));
    },
  }),
];
