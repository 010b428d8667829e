import {
  freePorts,
  listenIfFree,
  type Random,
  systemRandom,
} from "../../base/mod.ts";

/** A second loopback address. A listener there marks a port as taken, and leaves it free on 127.0.0.1. */
const MARK_HOST = "127.0.0.2";

/**
 * Finds free ports that no other demo can choose. Free is not enough: a node binds its ports seconds later, and a
 * killed one leaves them free for a while.
 *
 * @param count The number of ports.
 * @param marks Holds the reservations until its disposal.
 * @param random Picks the candidates.
 */
export function reserveDemoPorts(
  count: number,
  marks: DisposableStack,
  random: Random = systemRandom(),
): number[] {
  return freePorts(count, {
    random,
    isTaken: (port) => marks.use(listenIfFree(port, MARK_HOST)) === null,
  });
}
