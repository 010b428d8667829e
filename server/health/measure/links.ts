/**
 * Tests this node's network connections to the other nodes, for the doctor.
 *
 * @module
 */
import { type Clock, formatHostPort, type HostPort, messageOf, probePort, withDeadline } from "../../../base/mod.ts";
import type { BootstrapPeer } from "../../members/bootstrap.ts";
import type { Members } from "../../members/members.ts";
import type { LinkFacts } from "./facts.ts";

const PROBE_TIMEOUT_MS = 2000;

/** Connects to the Raft port of every other node and, between database nodes, to the PostgreSQL port. */
export function probeLinks(members: Members): Promise<LinkFacts[]> {
  const { ha } = members;
  const probes: Promise<LinkFacts>[] = [];
  for (const peer of ha.node.otherMembers()) {
    probes.push(probeRaft(members, peer));
    const postgres = ha.state().members.get(peer.id);
    if (ha.local && postgres) probes.push(probePostgres(ha.node.clock, peer.id, postgres));
  }
  return Promise.all(probes);
}

/** Calls a peer, which tests authentication in both directions, and estimates the offset of its clock. */
async function probeRaft(members: Members, peer: BootstrapPeer): Promise<LinkFacts> {
  const { clock } = members.ha.node;
  const link = { to: peer.id, port: "Raft", address: peer.address, error: null } as const;
  const sentMs = clock.nowMs();
  try {
    const { nowMs } = await members.queryBootstrap(peer);
    // The connection works, but the peer did not send its time. The doctor shows the clock check as incomplete.
    if (nowMs === undefined) return link;

    // Assume that the peer read its clock halfway through the round trip.
    const roundTripMs = Math.ceil(clock.nowMs() - sentMs);
    const peerNowMs = nowMs + roundTripMs / 2;
    return { ...link, clock: { aheadMs: peerNowMs - Date.now(), roundTripMs } };
  } catch (error) {
    // Any error is the probe's result.
    return { ...link, error: messageOf(error) };
  }
}

/** Tests only that the port accepts TCP connections, without logging in. */
async function probePostgres(clock: Clock, to: number, address: HostPort): Promise<LinkFacts> {
  const link = { to, port: "PostgreSQL", address: formatHostPort(address) } as const;
  const state = await withDeadline(clock, PROBE_TIMEOUT_MS, undefined, (signal) => probePort(address, signal));
  if (state.kind === "listening") return { ...link, error: null };
  return { ...link, error: state.kind === "unknown" ? state.why : "connection refused" };
}
