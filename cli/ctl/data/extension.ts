/**
 * `ctl database extension`: lists, creates and drops PostgreSQL extensions. For one that must be preloaded, it also
 * changes `shared_preload_libraries` and runs a rolling restart.
 *
 * @module
 */
import { withLibraries } from "../../../base/mod.ts";
import type { ResponseFrom } from "../../../server/api/mod.ts";
import type { CliCommand } from "../../framework/command.ts";
import { commandFailure } from "../../framework/failure.ts";
import { flagOption, optionWithDefault, requiredArgument } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { textType } from "../../framework/value_types.ts";
import { runJobAsStep } from "../cluster/jobs.ts";
import { moveRiskLines } from "../cluster/session_impact.ts";
import { ctlCommand } from "../command.ts";
import { fetchConfig } from "../config/changes.ts";
import { CONFIRM_OPTIONS, type ConfirmFlags, waitTimeoutOption } from "../options.ts";
import { type CtlSession, currentAuthor } from "../session.ts";
import { formatCell } from "../table.ts";
import { confirmAndDrop, DROP_OPTIONS } from "./objects.ts";

const LIBRARIES = "shared_preload_libraries";
const NAME = requiredArgument(textType("NAME"), "The extension's name, as in CREATE EXTENSION");
const DATABASE = optionWithDefault(textType("NAME"), "postgres", "The database", { short: "d" });

/** Prompts, then preloads an extension's libraries on all members. A dry run only prints the effects. */
async function confirmAndPreload(
  session: CtlSession,
  flags: ConfirmFlags,
  plan: ResponseFrom<"POST /v1/extensions">,
  creationEffect: string,
): Promise<void> {
  const { client } = session;
  const config = await fetchConfig(session, null);
  // The configuration may have libraries that still wait for a restart.
  const value = withLibraries(config.parameters[LIBRARIES] ?? plan.shared_preload_libraries, plan.required_libraries);
  const body = { parameters: { [LIBRARIES]: value }, author: currentAuthor(session), expected_version: config.version };
  const job = { kind: "restart", nodes: plan.nodes_to_restart } as const;

  // Check both steps first, so that the parameter is not changed if the restart would be refused.
  await client.call("POST /v1/config", { body: { ...body, dry_run: true } });
  await session.checkAction(job);
  const lines = [
    `${plan.name} must be loaded at server start, so ${LIBRARIES} will be set to ${value}.`,
    `PostgreSQL will restart on ${session.nameNodes(plan.nodes_to_restart)}, one at a time.`,
    "A switchover will precede the primary's restart. Sessions that cannot be migrated will be terminated.",
    ...await moveRiskLines(session, flags),
    creationEffect,
  ];
  if (!await session.mayProceed(flags, lines)) return;

  const comment = `For the extension ${plan.name}`;
  const stored = await client.call("POST /v1/config", { body: { ...body, comment } }, "pgraft ctl config history");
  // A member that has missed or rejected the new value would restart without the libraries.
  const problem = stored.missing?.[0]?.reason ?? stored.members.find(({ error }) => error !== null)?.error;
  if (problem) {
    throw commandFailure(
      `Could not apply ${LIBRARIES} on all nodes: ${problem}`,
      "Fix the problem and run this command again",
    );
  }

  await runJobAsStep(session, job);
}

/** Creates an extension, after preloading its libraries if necessary. */
export async function addExtension(
  session: CtlSession,
  body: { name: string; database: string; preload: boolean },
  options: ConfirmFlags,
): Promise<void> {
  const { name, database } = body;
  const { dryRun } = options;
  const plan = await session.client.call("POST /v1/extensions", { body, dry_run: true });
  const effect = plan.created.length === 0
    ? `Extension ${name} already exists in database ${database}.`
    : `Extensions to create in database ${database}: ${plan.created.join(", ")}.`;

  // The plan lists the members that have not loaded the extension's libraries. Only their restart needs a prompt.
  const needsRestart = plan.nodes_to_restart.length > 0;
  if (needsRestart) await confirmAndPreload(session, options, plan, effect);
  else if (dryRun) await session.printDryRun([effect]);
  // Either branch has printed the effects of a dry run. A declined prompt has thrown.
  if (dryRun) return;

  const response = await session.client.call("POST /v1/extensions", { body }, "pgraft ctl database extension list");
  await session.printSuccess(response, escapeLine(`The extension ${name} is ready in the database ${database}`));
}

const ADD: CliCommand = ctlCommand({
  path: "ctl database extension add",
  aliases: ["ctl database extension create"],
  summary: "Create an extension, with a rolling restart if it must be preloaded",
  about: [
    "The extension's files must be installed on every database node. The command asks for confirmation before a " +
    "restart, and is safe to run again.",
  ],
  examples: { "pgraft ctl database extension add pg_trgm --database shop": "Create pg_trgm in the database shop" },
  options: {
    database: DATABASE,
    preload: flagOption("Preload the library even if the extension is not known to require it"),
    ...CONFIRM_OPTIONS,
    timeout: waitTimeoutOption(30),
  },
  args: { name: NAME },
  run: ({ options, args: { name } }, session) =>
    addExtension(session, { name, database: options.database, preload: options.preload }, options),
});

export const EXTENSION_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl database extension",
    summary: "List, add and drop PostgreSQL extensions",
    examples: ADD.examples,
  },
  ctlCommand({
    path: "ctl database extension list",
    summary: "List a database's extensions and any nodes missing their files",
    examples: { "pgraft ctl database extension list --all": "List all available extensions" },
    options: {
      database: DATABASE,
      all: flagOption("Include extensions that are not installed"),
      timeout: waitTimeoutOption(1),
    },
    run: async ({ options }, session) => {
      const { database, all } = options;
      const response = await session.client.call("GET /v1/extensions", { database });
      const extensions = response.extensions.filter(({ installed }) => all || installed !== null);
      const rows = extensions.map(({ name, installed, version, missing_on, comment }) =>
        [name, installed, version, session.nameNodes(missing_on), comment].map(formatCell)
      );
      await session.printTable(
        { extensions },
        ["EXTENSION", "INSTALLED", "AVAILABLE", "MISSING ON", "DESCRIPTION"],
        rows,
      );
      for (const { reason } of response.missing) await session.note(reason);
    },
  }),
  ADD,
  ctlCommand({
    path: "ctl database extension drop",
    summary: "Drop an extension that nothing depends on",
    about: [`A preloaded library stays in ${LIBRARIES}, since other databases may use it.`],
    examples: { "pgraft ctl database extension drop pg_trgm --database shop": "Drop pg_trgm from the database shop" },
    options: { database: DATABASE, ...DROP_OPTIONS },
    args: { name: NAME },
    run: ({ options, args: { name } }, session) =>
      confirmAndDrop(session, options, { kind: "extension", name, database: options.database }),
  }),
];
