/**
 * The options of `pgraft adopt`, and their translation into an action and a request for `server/adopt`.
 *
 * @module
 */
import { resolve } from "node:path";
import { type Lsn, parseHost, parseLsn } from "../../../base/mod.ts";
import type { AdoptionRequest } from "../../../server/adopt/request.ts";
import type { SettingTexts } from "../../../server/platform/config/setting_texts.ts";
import { YES_OPTION } from "../../ctl/options.ts";
import { usageFailure } from "../../framework/failure.ts";
import type { Io } from "../../framework/io.ts";
import { flagOption, valueOption, type Values } from "../../framework/options.ts";
import { promptForPassword } from "../../framework/prompt.ts";
import { DIRECTORY_TYPE, textType, valueType } from "../../framework/value_types.ts";
import { DEFAULT_CONFIG_DIRECTORY, withDataDirectory } from "../node_flags.ts";
import { createPrompt, MACHINE_TYPE, promptForAddress } from "./questions.ts";
import { parseSourceUrl } from "./source_url.ts";

const STANDBYS_TYPE = valueType("HOSTS", "addresses or host names, with commas", (text) => {
  const hosts = text.split(",").map((host) => parseHost(host.trim()));
  return hosts.every((host) => host !== null) ? hosts : null;
});

export const ADOPT_OPTIONS = {
  dryRun: flagOption("List what will differ and what is in the way; change nothing"),
  accept: valueOption(textType("NAMES"), "The differences of the dry run that are no obstacles, with commas"),
  yes: YES_OPTION,
  address: valueOption(MACHINE_TYPE, "Where other nodes and clients reach this machine"),
  from: valueOption(textType("URL"), "Copy this server, and stream from it until --cut-over"),
  password: flagOption("Ask for the superuser's password; else it is in PGPASSWORD or in the URL"),
  standbys: valueOption(STANDBYS_TYPE, "With --from: the other machines that copy it"),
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

export type AdoptOptions = Values<typeof ADOPT_OPTIONS>;

/** What the command does. Every action except `begin` continues an adoption that an earlier command began. */
export type AdoptAction = "begin" | typeof ACTION_FLAGS[number];

const ACTION_FLAGS = ["status", "cutOver", "undo", "finish"] as const;

/** Returns the action that the options select. Throws a usage failure if they contradict each other. */
export function selectAdoptAction(options: AdoptOptions, settings: readonly string[]): AdoptAction {
  const selected: AdoptAction[] = ACTION_FLAGS.filter((flag) => options[flag]);
  // --from begins an adoption, so it conflicts with every flag that continues one.
  if (options.from !== null) selected.push("begin");
  const action = selected[0] ?? "begin";

  // A dry run consists of the preflight checks. These need a running source, and --at is for one that is down.
  const supportsDryRun = (action === "begin" || action === "cutOver") && options.at === null;
  if (selected.length > 1 || (options.dryRun && !supportsDryRun)) {
    throw usageFailure(
      "Give only one of --from, --status, --cut-over, --undo and --finish. --dry-run goes with the first and with --cut-over",
    );
  }
  const supportsAt = action === "cutOver" || action === "finish";
  if (options.at !== null && !supportsAt) {
    throw usageFailure("--at needs --cut-over or --finish");
  }
  if (options.standbys !== null && options.from === null) {
    throw usageFailure("--standbys needs --from. Other machines join a server here afterwards");
  }
  if (settings.length > 0 && action !== "begin") {
    throw usageFailure("The settings were given when the attempt began: leave them out");
  }
  return action;
}

/** Returns the superuser's password from a prompt, the source's URL or the environment, in that order. */
async function readPassword(
  options: AdoptOptions,
  urlPassword: string | undefined | null,
  io: Io,
): Promise<string | null> {
  if (options.password) return await promptForPassword(io, "Password");
  return urlPassword ?? io.env["PGPASSWORD"] ?? null;
}

/** Builds the request, and prompts for the password if `--password` is given. */
export async function readAdoptionRequest(
  options: AdoptOptions,
  flags: SettingTexts,
  io: Io,
): Promise<AdoptionRequest> {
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
    password: await readPassword(options, source?.password, io),
    directory,
    given: settings,
    accepted: options.accept?.split(",").map((name) => name.trim()) ?? [],
    // A function, so that the operator is asked only if the adoption needs the address.
    address: async () => options.address ?? await promptForAddress(createPrompt(io, options)),
  };
}
