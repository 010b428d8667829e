import { chance, randomBetween, schedule, type World } from "../raft/mod.ts";

/** Links between machines: late, lossy, cut one way or both. */
export interface PgSimNetwork {
  readonly world: World;
  readonly cut: Set<string>;
  lossRatio: number;
  repeatRatio: number;
  maxDelayMs: number;
  /** The share of messages that are delayed by seconds. */
  tardyRatio: number;
}

const MAX_TARDY_MS = 3000;

/** Makes links without faults. */
export function createNet(world: World): PgSimNetwork {
  return { world, cut: new Set(), lossRatio: 0, repeatRatio: 0, maxDelayMs: 2, tardyRatio: 0 };
}

/** Checks whether a link works in one direction. */
export function isPgLinkUp({ cut }: PgSimNetwork, from: number, to: number): boolean {
  return from === to || !cut.has(`${from}>${to}`);
}

/** Checks whether a link works in both directions. */
export function isPgLinkUpBothWays(net: PgSimNetwork, a: number, b: number): boolean {
  return isPgLinkUp(net, a, b) && isPgLinkUp(net, b, a);
}

/** Cuts or restores a link in one direction. */
export function setPgLinkCut({ cut }: PgSimNetwork, from: number, to: number, isCut: boolean): void {
  if (isCut) cut.add(`${from}>${to}`);
  else cut.delete(`${from}>${to}`);
}

/** Sends a message that may be lost, repeated or late. */
export function sendOverPgLink(net: PgSimNetwork, from: number, to: number, deliver: () => void): void {
  const { world } = net;
  const copies = chance(world, net.repeatRatio) ? 2 : 1;
  for (let copy = 0; copy < copies; copy++) {
    if (from !== to && chance(world, net.lossRatio)) continue;
    const isTardy = chance(world, net.tardyRatio);
    const maxMs = isTardy ? MAX_TARDY_MS : net.maxDelayMs;
    const underWay = isTardy && isPgLinkUp(net, from, to);
    schedule(world, randomBetween(world, 0.05, maxMs), () => {
      if (underWay || isPgLinkUp(net, from, to)) deliver();
    });
  }
}

/** Removes all network faults. */
export function healNet(net: PgSimNetwork): void {
  net.cut.clear();
  net.lossRatio = 0;
  net.repeatRatio = 0;
  net.maxDelayMs = 2;
  net.tardyRatio = 0;
}
