/**
 * `ctl site switch`: a planned move of the primary and the Raft voters to another site, which runs as a job.
 *
 * A site is a group of members in one location, such as a data center. The Raft leader runs the job, so it continues if
 * `ctl` exits.
 *
 * @module
 */
import type { CliCommand } from "../../framework/command.ts";
import { requiredArgument } from "../../framework/options.ts";
import { textType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { waitTimeoutOption } from "../options.ts";
import { submitJob } from "./jobs.ts";
import { SCHEDULE_OPTIONS, startTimeLines } from "./start_time.ts";

export const SITE_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl site",
    heading: "Failover",
    summary: "Move the cluster between its sites",
    examples: { "pgraft ctl site switch west": "Move the primary to the site west" },
  },
  ctlCommand({
    path: "ctl site switch",
    summary: "Move the primary, the votes and the sync rule to another site",
    about: [
      "No commit is lost, nothing is cloned, and the routers hold their sessions. " +
      "It does not begin unless all members of that site are up and have caught up. " +
      "The cluster carries it out, also if this command is interrupted.",
    ],
    examples: {
      "pgraft ctl site switch west": "Move to the site west",
      "pgraft ctl site switch main --at 03:00": "Move back tonight",
    },
    options: { ...SCHEDULE_OPTIONS, timeout: waitTimeoutOption(5) },
    args: { site: requiredArgument(textType("SITE"), "The site, as pgraft ctl status names it") },
    run: async ({ options, args }, session) => {
      const { site } = args;
      const body = { kind: "site", site, at_ms: options.at?.(new Date()) ?? null } as const;
      await session.checkAction(body);
      const lines = [
        `The primary and the votes move to site ${site}. Sessions that can't move end.`,
        ...startTimeLines(body.at_ms),
      ];
      if (await session.mayProceed(options, lines)) await submitJob(session, body, options);
    },
  }),
];
