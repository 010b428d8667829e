/**
 * `pgraft adopt`, which takes over a running PostgreSQL. This file turns the options into a request and prints the
 * outcome. The procedure is in `server/adopt`, which runs `adopt-step` on each member.
 *
 * @module
 */
import { join, resolve } from "node:path";
import { type Lsn, messageOf, nullIfSystemError, parseHost, parseLsn, quoteShellWord } from "../../../base/mod.ts";
import type { AdoptionOutcome, AdoptionPorts } from "../../../server/adopt/adoption.ts";
import type { AdoptionDraft } from "../../../server/adopt/plan.ts";
import type { AdoptionRequest } from "../../../server/adopt/request.ts";
import type { SettingTexts } from "../../../server/platform/config/report.ts";
import { YES_OPTION } from "../../ctl/options.ts";
import { type CliCommand, defineCommand } from "../../framework/command.ts";
import { CommandFailure, EXIT, usageFailure } from "../../framework/failure.ts";
import { listenForInterrupt, TERMINAL_SIGNALS } from "../../framework/interrupt.ts";
import type { Io } from "../../framework/io.ts";
import { flagOption, restArguments, valueOption, type Values } from "../../framework/options.ts";
import { confirmAction, promptForPassword } from "../../framework/prompt.ts";
import { escapeLine, formatLines } from "../../framework/text.ts";
import { DIRECTORY_TYPE, textType, valueType } from "../../framework/value_types.ts";
import { VERSION } from "../../framework/version.ts";
import { DEFAULT_CONFIG_DIRECTORY, readWrittenFlags, withDataDirectory, WRITTEN_FLAGS } from "../node_flags.ts";
import { formatJoinLines } from "./next_steps.ts";
import { createPrompt, MACHINE_TYPE, promptForAddress } from "./questions.ts";
import { parseSourceUrl } from "./source_url.ts";

const HOSTS_TYPE = valueType("HOSTS", "addresses or host names, with commas", (text) => {
  const hosts = text.split(",").map((host) => parseHost(host.trim()));
  return hosts.every((host) => host !== null) ? hosts : null;
});

const OPTIONS = {
  dryRun: flagOption("List what will differ and what is in the way; change nothing"),
  accept: valueOption(textType("NAMES"), "The differences of the dry run that are no obstacles, with commas"),
  yes: YES_OPTION,
  address: valueOption(MACHINE_TYPE, "Where other nodes and clients reach this machine"),
  from: valueOption(textType("URL"), "Copy this server, and stream from it until --cut-over"),
  password: flagOption("Ask for the superuser's password; else it is in PGPASSWORD or in the URL"),
  standbys: valueOption(HOSTS_TYPE, "With --from: the other machines that copy it"),
  status: flagOption("After --from: show how far each copy is"),
  cutOver: flagOption("After --from: wait for the source's shutdown, and open the cluster"),
  at: valueOption(
    valueType<Lsn>("LSN", "a position such as 0/3000028", parseLsn),
    'With --cut-over or --finish, if the source is down: its "Latest checkpoint location" by pg_controldata',
  ),
  undo: flagOption("Go back to the source"),
  finish: flagOption("Complete an attempt that was cut off"),
  ssh: valueOption(textType("COMMAND"), "The command that reaches the other members, such as 'ssh -l admin'; else ssh"),
  patroniService: valueOption(
    textType("UNIT"),
    "Patroni's systemd unit; else the running one with patroni in its name",
  ),
  dir: valueOption(
    DIRECTORY_TYPE,
    "Keep the node's files there, and run it without root and systemd",
  ),
};

type Options = Values<typeof OPTIONS>;

const DURABILITY_NOTE =
  "pgraft's promise that no acknowledged commit is lost begins at the first barrier, unless synchronous_mode is off.";

/** What the operator confirms, by the kind of source. */
const CONSEQUENCES = {
  patroni: [
    "Check that these are all members: Patroni lists none that is down.",
    "Patroni will be disabled, and PostgreSQL will restart once on all members at the same time.",
    DURABILITY_NOTE,
  ],
  local: ["PostgreSQL's service will be disabled, and PostgreSQL will restart once, under pgraft."],
  remote: ["Each member will copy the source, and stream from it through a slot. The source keeps running."],
};

const FINAL_NOTES = {
  patroni: `Patroni is disabled and must stay so.\n${DURABILITY_NOTE}`,
  local: "The former service is disabled and must stay so. Until another member joins, pgraft adopt --undo goes back.",
  remote: "The source must never start again: pgraft can't fence it.",
};

async function requestOf(options: Options, flags: SettingTexts, io: Io): Promise<AdoptionRequest> {
  const source = options.from === null ? null : parseSourceUrl(options.from);
  const directory = resolve(options.dir ?? DEFAULT_CONFIG_DIRECTORY);

  const settings = withDataDirectory(directory, flags);
  for (const name of ["node.data_dir", "postgresql.data_dir"]) {
    const path = flags[name];
    if (path !== undefined) settings[name] = resolve(path);
  }

  return {
    from: source && { connection: source.connection, standbys: options.standbys ?? [] },
    patroniService: options.patroniService,
    password: options.password
      ? await promptForPassword(io, "Password")
      : source?.password ?? io.env["PGPASSWORD"] ?? null,
    directory,
    given: settings,
    accepted: options.accept?.split(",").map((name) => name.trim()) ?? [],
    address: async () => options.address ?? await promptForAddress(createPrompt(io, options)),
  };
}

/** Prints the result of the preflight checks, and throws if they have found a blocker. */
async function review(drafting: Promise<AdoptionDraft>, io: Io): Promise<AdoptionDraft> {
  const { formatDraft } = await import("../../../server/adopt/plan.ts");
  const draft = await drafting.catch((cause) => {
    if (cause instanceof CommandFailure) throw cause;
    throw new Error(`${messageOf(cause)}\nNothing was changed`, { cause });
  });
  await io.out(formatLines(...formatDraft(draft)));
  if (draft.obstacles.length > 0) throw new Error([...draft.obstacles, "Nothing was changed"].join("\n"));
  return draft;
}

function formatOutcome(outcome: AdoptionOutcome, directory: string, io: Io): string {
  if (outcome.kind === "streaming") {
    return "All copies stream from the source. pgraft adopt --status shows their lag, --cut-over opens the cluster, and --undo calls it off.";
  }
  const { plan, tokens, isService } = outcome;
  const configFile = join(directory, "pgraft.conf");
  const flag = directory === DEFAULT_CONFIG_DIRECTORY ? "" : ` --config ${quoteShellWord(configFile)}`;
  const lines = [`pgraft runs the cluster: see pgraft ctl${flag} status. ${FINAL_NOTES[plan.source]}`];
  if (!isService) {
    const logFile = join(directory, "pgraft.log");
    lines.push(`Nothing starts it at boot: run pgraft serve${flag} from a service. Its log is ${logFile}.`);
  }

  const failureDomain = { zone: plan.given["node.zone"], site: plan.given["node.site"] };
  const sudo = io.isRoot || directory === DEFAULT_CONFIG_DIRECTORY ? "sudo " : "";
  lines.push(...formatJoinLines({ host: plan.primary.host, configFile, tokens }, failureDomain, sudo));
  return lines.join("\n");
}

/** Starts an adoption, or continues an earlier one. Returns the final message. */
async function adopt(options: Options, request: AdoptionRequest, io: Io, signal: AbortSignal): Promise<string> {
  const { connectMembers } = await import("../../../server/adopt/transport.ts");
  const { draftAdoption } = await import("../../../server/adopt/plan.ts");
  const { Adoption } = await import("../../../server/adopt/adoption.ts");
  const { directory } = request;

  const ports: AdoptionPorts = {
    ...connectMembers({ ssh: options.ssh ?? "ssh", version: VERSION, directory, needsRoot: options.dir === null }),
    say: async (line) => {
      const time = io.now().toTimeString().slice(0, "HH:MM:SS".length);
      await io.err(`${time} ${escapeLine(line)}\n`).catch(nullIfSystemError);
    },
    signal,
  };
  const done = (outcome: AdoptionOutcome): string => formatOutcome(outcome, directory, io);

  if (continuesAdoption(options)) {
    const { adoption, record } = await Adoption.recall(ports);
    if (options.undo) return `${await adoption.undo()}.`;
    if (options.finish) return done(await adoption.finish(options.at));
    if (options.status) return formatLines(...(await adoption.status()).lines).trimEnd();
    if (options.at !== null) return done(await adoption.cutOverAt(options.at));
    await ports.say("Checking each member");
    const draft = await review(adoption.redraft(record, request), io);
    return options.dryRun
      ? "Nothing is in the way of the cut-over. Nothing was changed."
      : done(await adoption.cutOver(draft));
  }

  await ports.say("Checking each member");
  const draft = await review(draftAdoption(ports.ask, request), io);
  if (options.dryRun) return "It can be adopted. Nothing was changed.";
  if (!options.yes) await confirmAction(io, CONSEQUENCES[draft.plan.source], signal);
  return done(await new Adoption(ports, draft.plan).run(draft, request.password));
}

/** Whether the options refer to an adoption that has already begun. */
function continuesAdoption({ undo, finish, status, cutOver }: Options): boolean {
  return undo || finish || status || cutOver;
}

function refuseMixedOptions(options: Options, settings: readonly string[]): void {
  const { dryRun, undo, finish, status, cutOver, from, at } = options;
  const actions = [undo, finish, status, cutOver, from !== null].filter(Boolean).length;
  const supportsDryRun = !undo && !finish && !status && at === null;
  if (actions > 1 || (dryRun && !supportsDryRun)) {
    throw usageFailure(
      "Give only one of --from, --status, --cut-over, --undo and --finish. --dry-run goes with the first and with --cut-over",
    );
  }
  if (at !== null && !cutOver && !finish) throw usageFailure("--at needs --cut-over or --finish");
  if (options.standbys !== null && from === null) {
    throw usageFailure("--standbys needs --from. Other machines join a server here afterwards");
  }
  if (settings.length > 0 && continuesAdoption(options)) {
    throw usageFailure("The settings were given when the attempt began: leave them out");
  }
}

export const ADOPT_COMMAND: CliCommand = defineCommand({
  path: "adopt",
  summary: "Take a running PostgreSQL over: on this machine, elsewhere, or under Patroni",
  about: [
    "Without --from it adopts the Patroni cluster or the single server that runs on this machine, with the data in " +
    "place and one restart. With --from, new machines copy a server elsewhere, and --cut-over opens them.",
    "Parameters and pg_hba rules are carried over. What changes answers, or who may log in, is an obstacle until " +
    "--accept names it. It needs root or sudo without a password, and reaches other members with SSH. " +
    "docs/start/adopt.md has the details.",
  ],
  examples: {
    "pgraft adopt --dry-run": "See what will differ, and what is in the way",
    "pgraft adopt": "Ask, and take over what runs on this machine",
    "pgraft adopt --from postgresql://10.0.0.9 --password --standbys 10.0.0.2,10.0.0.3":
      "Copy a server to this machine and two others",
    "pgraft adopt --cut-over": "Wait for that server's shutdown, and open the copies",
  },
  options: OPTIONS,
  args: { settings: restArguments("SETTING", "Settings for all nodes, as flags") },
  settingFlags: WRITTEN_FLAGS,
  run: async ({ options, args }, { io }) => {
    refuseMixedOptions(options, args.settings);
    const request = await requestOf(options, readWrittenFlags(args.settings), io);
    // Losing the terminal must not leave the cluster half adopted.
    using signal = listenForInterrupt(io, TERMINAL_SIGNALS, new Error("Interrupted"));
    try {
      await io.out(`${await adopt(options, request, io, signal)}\n`);
    } catch (error) {
      if (error instanceof CommandFailure) throw error;
      const [message = "", ...hints] = messageOf(error).split("\n");
      throw new CommandFailure(message, signal.aborted ? EXIT.interrupted : EXIT.failure, hints);
    }
  },
});

export const ADOPT_STEP_COMMAND: CliCommand = defineCommand({
  path: "adopt-step",
  hidden: true,
  summary: "Do one step on this member; pgraft adopt runs this",
  examples: { "pgraft adopt-step": "Read a step from standard input, and print its result" },
  run: async (_call, { io }) => {
    if (io.inIsTerminal) throw usageFailure("This is a part of pgraft adopt: run that");
    const { handleStepRequest } = await import("../../../server/adopt/member/steps.ts");
    const request = new TextDecoder().decode(await io.readInput());
    const loadStateParts = async () => (await import("../../../server/mod.ts")).STATE_PARTS;
    await io.out(`\n${await handleStepRequest(request, VERSION, loadStateParts)}\n`);
  },
});
