/**
 * `pgraft router`: runs a standalone router until it receives a signal. `pgraft router init` sets one up as a service.
 *
 * @module
 */
import { resolve } from "node:path";
import { findAccount, type OsAccount, quoteShellWord } from "../../base/mod.ts";
import { type CliCommand, defineCommand } from "../framework/command.ts";
import { commandFailure } from "../framework/failure.ts";
import type { Io } from "../framework/io.ts";
import { valueOption } from "../framework/options.ts";
import { promptForPassword } from "../framework/prompt.ts";
import { escapeLine } from "../framework/text.ts";
import { DIRECTORY_TYPE, textType } from "../framework/value_types.ts";
import { VERSION } from "../framework/version.ts";
import { parseRouterOptions, ROUTER_OPTIONS } from "./router_options.ts";

/** Where `pgraft-router.service` expects its files. */
const SERVICE_DIRECTORY = "/etc/pgraft-router";
const SERVICE_USER = "pgraft-router";

export const ROUTER_COMMAND: CliCommand = defineCommand({
  path: "router",
  summary: "Run a standalone connection router",
  about: [
    "A standalone router is not a cluster node, so its sessions survive the restart or replacement of any node. " +
    "To run it as a service, use pgraft router init. " +
    "Otherwise, create its token with pgraft ctl token create NAME --permission route. " +
    "The pg_hba rules must allow connections from this host.",
  ],
  examples: {
    "pgraft router --api https://10.0.0.1:8008 --token-file router.token --ca-file ca.crt":
      "Route connections for the applications on this host",
  },
  options: ROUTER_OPTIONS,
  run: async ({ options }, { io }) => {
    const config = parseRouterOptions(options);
    const { runStandaloneRouter } = await import("../../server/router/standalone/run.ts");
    const { configureLogging } = await import("../../server/platform/observe/logging.ts");
    const logging = configureLogging({ level: "info", format: "text", node: { id: 0, name: "router" } });

    // The first signal drains the sessions, and the second closes them at once.
    const drain = new AbortController();
    const force = new AbortController();
    // The unit stops the router with SIGINT, and restarts it with SIGTERM.
    let isStopping = false;
    const releaseStop = io.onInterrupt(() => {
      isStopping = true;
    });
    const release = io.onInterrupt(() => {
      if (drain.signal.aborted) force.abort();
      else drain.abort();
    }, ["SIGTERM"]);
    try {
      await runStandaloneRouter({
        ...config,
        version: VERSION,
        signal: drain.signal,
        force: force.signal,
        isRestarting: () => !isStopping,
      });
    } finally {
      release();
      releaseStop();
      await logging.dispose();
    }
  },
});

function requireServiceAccount({ isRoot }: { readonly isRoot: boolean }): OsAccount {
  if (!isRoot) throw commandFailure("Only root can set up the router service", "Use sudo, or specify --dir");
  const account = findAccount(SERVICE_USER);
  if (account) return account;
  throw commandFailure(
    `The OS user ${SERVICE_USER} does not exist`,
    "Install the Debian package or the RPM, or specify --dir",
  );
}

function formatStartLines(directory: string): string[] {
  if (directory === SERVICE_DIRECTORY) {
    return [
      "Start the router:",
      "  sudo systemctl enable --now pgraft-router",
      "A running router reads the new token and CA. If the nodes have new addresses, also restart it:",
      "  sudo systemctl restart pgraft-router",
    ];
  }
  return [
    "Start the router:",
    `  (cd ${quoteShellWord(directory)} && set -a && . ./cluster.env &&`,
    "    exec pgraft router --token-file token --state-file state.json --encrypt-loopback)",
  ];
}

/** Reads the token from standard input, where neither the process list nor the shell's history shows it. */
async function readRouterToken(io: Io): Promise<string> {
  if (io.inIsTerminal) return await promptForPassword(io, "Router token");
  return new TextDecoder().decode(await io.readInput());
}

export const ROUTER_INIT_COMMAND: CliCommand = defineCommand({
  path: "router init",
  summary: "Set up the router service on an application's host",
  about: [
    "The command verifies the cluster with the token, and writes the files of pgraft-router.service, replacing " +
    "earlier ones. It warns if no pg_hba rule allows this host, but changes nothing in the cluster.",
    "It reads the token that pgraft ctl token router has printed from standard input, and prompts on a terminal.",
  ],
  examples: {
    "pgraft router init": "Prompt for the token, and set up the service (requires root)",
    "pgraft router init < router.token": "Read the token from a file",
  },
  options: {
    token: valueOption(textType("TOKEN"), "Use this token instead; other users can see a command's arguments", {
      env: "PGRAFT_ROUTER_TOKEN",
    }),
    dir: valueOption(DIRECTORY_TYPE, `Directory for the router's files, instead of ${SERVICE_DIRECTORY}`),
  },
  run: async ({ options }, { io }) => {
    const { initRouter } = await import("../../server/router/standalone/init.ts");
    const directory = resolve(options.dir ?? SERVICE_DIRECTORY);
    const reader = directory === SERVICE_DIRECTORY ? requireServiceAccount(io) : null;
    const warnings = await initRouter(options.token ?? await readRouterToken(io), directory, reader);
    const lines = [
      `The router's files are in ${directory}.`,
      "",
      ...formatStartLines(directory),
      "",
      "Applications on this host then connect to:",
      "  postgresql://USER@127.0.0.1:7432/DATABASE",
    ];
    await io.out(`${lines.join("\n")}\n`);
    for (const warning of warnings) await io.err(`Warning: ${escapeLine(warning)}\n`);
  },
});
