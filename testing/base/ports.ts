import {
  freePorts,
  HIGHEST_FREE_PORT,
  LOWEST_FREE_PORT,
  present,
} from "../../base/mod.ts";

/** Nobody listens on them between their choice and their use, so only memory keeps them apart. */
const handedOut = new Set<number>();
const MAX_HANDED_OUT = (HIGHEST_FREE_PORT - LOWEST_FREE_PORT) / 4;

/** The variable that tells the runner's two lanes apart: 0 takes even ports and 1 odd ones, so they never collide. */
export const LANE_VARIABLE = "TEST_LANE";

const LANE = Number(Deno.env.get(LANE_VARIABLE) ?? 0);

/**
 * Finds free ports on loopback. A process is given none twice.
 *
 * @param count How many.
 * @returns Ports that nobody listens on.
 * @throws {Error} When none are found in many tries.
 */
export function allocatePorts(count: number): number[] {
  if (handedOut.size + count > MAX_HANDED_OUT) handedOut.clear();
  const ports = freePorts(count, {
    isTaken: (port) => port % 2 !== LANE || handedOut.has(port),
  });
  for (const port of ports) handedOut.add(port);
  return ports;
}

/** Finds one free port on loopback. */
export function freePort(): number {
  return present(allocatePorts(1)[0], "a free port");
}
