import {
  ipBytes,
  isLoopback,
  isUnspecified,
  parsedValue,
  parseHost,
  type ValueType,
} from "../../base/mod.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import type { Io } from "../io.ts";

/** Asks for a valid text. An empty answer takes `fallback`. */
export type AskOperator = (
  question: string,
  type: ValueType<unknown>,
  fallback: string,
) => Promise<string>;

const MAX_ANSWERS = 5;

/** The address of one machine. */
export const MACHINE_TYPE: ValueType<string> = {
  placeholder: "HOST",
  allowed: "an IP address or a host name that others can reach, without a port",
  parse: (text) => {
    const host = parseHost(text);
    return parsedValue(host === null || isUnspecified(host) ? null : host);
  },
};

function isNetwork(text: string): boolean {
  const [, host = "", bits] = /^(.+)\/(\d+)$/.exec(text) ?? [];
  const bytes = ipBytes(host);
  return bytes ? Number(bits) <= 8 * bytes.length : text === "all";
}

/** Splits a list of networks. */
export function splitNetworks(text: string): string[] {
  return text.split(",").map((part) => part.trim());
}

/** The networks that may log in. */
export const NETWORKS_TYPE: ValueType<string> = {
  placeholder: "NETWORKS",
  allowed: "all, or networks such as 10.0.0.0/24,10.1.0.0/16",
  parse: (text) =>
    parsedValue(splitNetworks(text).every(isNetwork) ? text : null),
};

/** Returns a function that asks on the terminal until the answer is valid. */
export function askOnTerminal(io: Io): AskOperator {
  return async (question, type, fallback) => {
    for (let count = 0; count < MAX_ANSWERS; count++) {
      await io.err(fallback ? `${question} [${fallback}]: ` : `${question}: `);
      const line = await io.readLine();
      if (line === null) break;
      const answer = line.trim() || fallback;
      if (type.parse(answer).ok) return answer;
      await io.err(`Allowed: ${type.allowed}\n`);
    }
    throw new CommandFailure("Nothing was written", EXIT.usage);
  };
}

/** Asks for this machine's address. It has a default only if there is no choice. */
export async function askForAddress(ask: AskOperator): Promise<string> {
  const found = Deno.networkInterfaces()
    .filter(({ family, address }) => family === "IPv4" && !isLoopback(address))
    .map(({ address }) => address);
  const choices = found.length > 1 ? ` (${found.join(", ")})` : "";
  const fallback = found.length === 1 ? found.join() : "";
  const host = parseHost(
    await ask(`Address of this machine${choices}`, MACHINE_TYPE, fallback),
  );
  if (host !== null) return host;
  throw new CommandFailure(
    `It is unclear at which address others reach this machine${choices}: give --address HOST`,
    EXIT.usage,
  );
}
