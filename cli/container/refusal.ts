import { CommandFailure, EXIT } from "../exit_codes.ts";

/**
 * Refuses to start the container.
 *
 * @param what What is wrong.
 * @param line A line for the compose file that mends it.
 */
export function refuseContainer(what: string, line: string): never {
  throw new CommandFailure(`${what}; write a line such as:`, EXIT.usage, [
    line,
  ]);
}
