/**
 * The error with which a container refuses to start. It shows the line of a Compose file that fixes the problem.
 *
 * @module
 */
import { usageFailure } from "../framework/failure.ts";

/** Refuses to start the container. */
export function refuseContainer(problem: string, composeLine: string): never {
  throw usageFailure(`${problem}. Example for the Compose file:`, composeLine);
}
