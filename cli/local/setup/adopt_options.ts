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

const STANDBYS_TYPE = valueType("HOSTS", "a comma-separated list of IP addresses or host names", (text) => {
  const hosts = text.split(",").map((host) => parseHost(host.trim()));
  return hosts.every((host) => host !== null) ? hosts : null;
});

export const ADOPT_OPTIONS = {
  dryRun: flagOption("List configuration changes and blockers without changing anything"),
  accept: valueOption(textType("NAMES"), "Comma-separated names of the changes to accept, as reported by --dry-run"),
  yes: YES_OPTION,
  address: valueOption(MACHINE_TYPE, "Address of this host that other nodes and clients connect to"),
  from: valueOption(textType("URL"), "Clone this remote server and stream from it until --cut-over"),
  password: flagOption("Prompt for the superuser password instead of reading it from the URL or PGPASSWORD"),
  standbys: valueOption(STANDBYS_TYPE, "With --from: the other hosts of the new cluster"),
  status: flagOption("Show each node's progress in replicating the remote source server"),
  cutOver: flagOption("Wait for the remote source server to shut down, then start the new cluster"),
  at: valueOption(
    valueType<Lsn>("LSN", "an LSN such as 0/3000028", parseLsn),
    "With --cut-over or --finish: " +
      'the "Latest checkpoint location" that pg_controldata reports for the stopped source server',
  ),
  undo: flagOption("Roll back the adoption"),
  finish: flagOption("Resume an interrupted adoption"),
  ssh: valueOption(
    textType("COMMAND"),
    "SSH command for connecting to the other nodes, such as 'ssh -l admin'; defaults to ssh",
  ),
  patroniService: valueOption(
    textType("UNIT"),
    "Patroni's systemd unit; defaults to the running unit whose name contains patroni",
  ),
  dir: valueOption(
    DIRECTORY_TYPE,
    "Store the node's files in this directory, and run without root or systemd",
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
      "Specify only one of --from, --status, --cut-over, --undo and --finish. " +
        "--dry-run cannot be used with --status, --undo, --finish or --at",
    );
  }
  const supportsAt = action === "cutOver" || action === "finish";
  if (options.at !== null && !supportsAt) {
    throw usageFailure("--at requires --cut-over or --finish");
  }
  if (options.standbys !== null && options.from === null) {
    throw usageFailure("--standbys requires --from. When adopting a local server, add the other nodes afterward");
  }
  if (settings.length > 0 && action !== "begin") {
    throw usageFailure("Settings cannot be changed after the adoption has started. Remove them from the command line");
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
    overrides: settings,
    accepted: options.accept?.split(",").map((name) => name.trim()) ?? [],
    // A function, so that the operator is asked only if the adoption needs the address.
    address: async () => options.address ?? await promptForAddress(createPrompt(io, options)),
  };
}
