/**
 * The options that several `ctl` commands share.
 *
 * @module
 */
import { formatHostPort, parseHost, parseHostPort } from "../../base/mod.ts";
import { CONFIG_FILE_VARIABLE } from "../../server/platform/config/sources.ts";
import {
  flagOption,
  listOption,
  type OptionSpec,
  optionWithDefault,
  valueOption,
  type Values,
} from "../framework/options.ts";
import { choiceType, DAY_MS, FILE_TYPE, HOUR_MS, secondsType, textType, valueType } from "../framework/value_types.ts";
import type { ApiAddress } from "./client.ts";
import { OUTPUT_FORMATS } from "./output.ts";

/** The default port of `[api] listen`. */
const DEFAULT_PORT = 8008;

/** The value of `--api`. */
export const API_ADDRESS_TYPE = valueType(
  "HOST:PORT",
  "host:port, a URL or the path of a socket, such as 10.0.0.1:8008, https://[fd00::1]:8008 or /run/pgraft/api.sock",
  parseApiAddress,
);

/** Parses `HOST`, `HOST:PORT`, a URL, or the absolute path of a socket. Returns null for anything else. */
export function parseApiAddress(text: string): ApiAddress | null {
  if (text.startsWith("/")) return { socket: text };
  const [, scheme = null, authority = ""] = /^(?:(https?):\/\/)?([^/]+)\/?$/.exec(text) ?? [];
  const host = parseHost(authority);
  const address = host === null ? parseHostPort(authority) : { host, port: DEFAULT_PORT };
  return address && { hostPort: formatHostPort(address), scheme };
}

/** The options of every command of ctl. */
export const CTL_OPTIONS = {
  api: listOption(API_ADDRESS_TYPE, "A node's API; many, or with commas, are tried in order until one answers", {
    env: "PGRAFT_API",
    fallback: "default the socket of the node on this machine",
  }),
  cluster: valueOption(
    textType("NAME"),
    "A section of ~/.config/pgraft/ctl.conf; it replaces --api and the options for token and certificates",
  ),
  clusterName: valueOption(textType("NAME"), "Have a node refuse the command unless its cluster has this name"),
  config: valueOption(FILE_TYPE, "The configuration of the node on this machine, which says where its socket is", {
    short: "c",
    env: CONFIG_FILE_VARIABLE,
  }),
  tokenFile: valueOption(FILE_TYPE, "The file of the token to show to the API; its socket needs none", {
    env: "PGRAFT_TOKEN_FILE",
  }),
  caFile: valueOption(
    FILE_TYPE,
    "Certificate authorities to trust beside the system's, PEM; the API is then reached by HTTPS",
    { env: "PGRAFT_CA_FILE" },
  ),
  certFile: valueOption(FILE_TYPE, "The certificate to show to an API that asks for one, PEM; with --key-file", {
    env: "PGRAFT_CERT_FILE",
  }),
  keyFile: valueOption(FILE_TYPE, "The private key of that certificate, PEM", { env: "PGRAFT_KEY_FILE" }),
  timeout: optionWithDefault(
    secondsType("TIME", 1, HOUR_MS),
    "10s",
    "How long a call may take, including all retries",
    { short: "t" },
  ),
  output: valueOption(choiceType("FORMAT", OUTPUT_FORMATS), "table (the default), json, yaml or csv", { short: "o" }),
  json: flagOption("The same as --output json", { short: "j" }),
  quiet: flagOption("Print no confirmations and notes", { short: "q" }),
};

export type CtlOptions = Values<typeof CTL_OPTIONS>;

export const YES_OPTION: OptionSpec<boolean> = flagOption(
  "Skip the confirmation; required if standard input is not a terminal",
  { short: "y" },
);

/** The options of a command that interrupts service or destroys data. */
export const CONFIRM_OPTIONS = {
  yes: YES_OPTION,
  dryRun: flagOption("Say what would happen, and change nothing", { short: "n" }),
};

export type ConfirmFlags = Values<typeof CONFIRM_OPTIONS>;

/** `--wait` of a command that always waits. The flag is accepted, and has no effect. */
export const ALWAYS_WAIT_OPTION: OptionSpec<boolean> = flagOption("The default: return when it is done");

/** Overrides the check that refuses to take away a standby which commits depend on. */
export const ALLOW_DOWNTIME_OPTION = flagOption("Go on although writes would stop until a standby streams");

export const WIDE_OPTION: OptionSpec<boolean> = flagOption("Show all columns, also beyond 80 characters");

/** `--timeout` of a command that waits for long work. */
export function waitTimeoutOption(minutes: number): OptionSpec<number> {
  return optionWithDefault(secondsType("TIME", 1, DAY_MS), `${minutes}min`, "How long to wait for the end", {
    short: "t",
  });
}
