/**
 * `ctl switchover --site`: a planned move of the primary and the Raft voters to another site, which runs as a job.
 *
 * A site is a group of members in one location, such as a data center. The Raft leader runs the job, so it continues if
 * `ctl` exits.
 *
 * @module
 */
import type { Outcome } from "../../framework/command.ts";
import type { Values } from "../../framework/options.ts";
import type { CtlSession } from "../session.ts";
import { submitJob } from "./jobs.ts";
import { switchoverImpactLines } from "./session_impact.ts";
import { type SCHEDULE_OPTIONS, startTimeLines } from "./start_time.ts";

/** Checks the site, asks for confirmation, and submits the job. */
export async function switchToSite(
  session: CtlSession,
  options: Values<typeof SCHEDULE_OPTIONS>,
  site: string,
): Outcome {
  const body = { kind: "site", site, at_ms: options.at?.(session.io.now()) ?? null } as const;
  await session.checkAction(body);
  const lines = [
    `The primary and the Raft voters will move to site ${site}. ` +
    "Sessions that a router cannot reconnect will be terminated.",
  ];
  if (options.dryRun) lines.push(...await switchoverImpactLines(session, { site }));
  lines.push(...startTimeLines(body.at_ms));
  if (await session.mayProceed(options, lines)) await submitJob(session, body, options);
}
