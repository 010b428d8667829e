/**
 * Prompts for the values that a setup command was not given as flags. Without a terminal, the defaults apply.
 *
 * @module
 */
import { isLoopback, isUnspecified, parseHost, type ValueType } from "../../../base/mod.ts";
import { usageFailure } from "../../framework/failure.ts";
import type { Io } from "../../framework/io.ts";
import { valueType } from "../../framework/value_types.ts";

const MAX_ATTEMPTS = 5;

/** The address of one machine. */
export const MACHINE_TYPE: ValueType<string> = valueType(
  "HOST",
  "an IP address or host name that other hosts can reach, without a port",
  (text) => {
    const host = parseHost(text);
    return host === null || isUnspecified(host) ? null : host;
  },
);

/** Prompts for text that is valid for `type`. An empty answer selects `fallback`. */
export type Prompt = (question: string, type: ValueType<unknown>, fallback: string) => Promise<string>;

/** Creates a prompt. Without a terminal, or with `--yes`, it returns each default at once. */
export function createPrompt(io: Io, { yes } = { yes: false }): Prompt {
  if (io.inIsTerminal && !yes) return terminalPrompt(io);
  return (_question, _type, fallback) => Promise.resolve(fallback);
}

/**
 * Returns a prompt that repeats its question after an invalid answer. It throws at the end of input, or after
 * {@linkcode MAX_ATTEMPTS} attempts.
 */
function terminalPrompt(io: Io): Prompt {
  return async (question, type, fallback) => {
    for (let count = 0; count < MAX_ATTEMPTS; count++) {
      await io.err(fallback ? `${question} [${fallback}]: ` : `${question}: `);
      const line = await io.readLine();
      if (line === null) break;
      const answer = line.trim() || fallback;
      if (type.parse(answer).ok) return answer;
      await io.err(`Invalid value: expected ${type.allowed}\n`);
    }
    throw usageFailure("No valid value was entered. Nothing was written");
  };
}

/** Asks for this machine's address. There is a default only if it has exactly one IPv4 address besides loopback. */
export async function promptForAddress(prompt: Prompt): Promise<string> {
  const addresses = Deno.networkInterfaces()
    .filter(({ family, address }) => family === "IPv4" && !isLoopback(address))
    .map(({ address }) => address);
  const choices = addresses.length > 1 ? ` (${addresses.join(", ")})` : "";
  const fallback = addresses.length === 1 ? addresses.join() : "";

  const host = parseHost(await prompt(`Address of this host${choices}`, MACHINE_TYPE, fallback));
  if (host !== null) return host;
  // A non-interactive prompt returns the default without validating it, and that default may be empty.
  throw usageFailure(`Could not determine the address of this host${choices}. Specify --address HOST`);
}
