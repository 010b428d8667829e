/**
 * Lets a standby tell whether its upstream's PostgreSQL has outlived its agent. The result reaches the leader as the
 * age of the last message on the stream.
 *
 * @module
 */
import { withDeadline } from "../../../base/mod.ts";
import type { Context } from "../core/context.ts";
import type { UpstreamWatch } from "./upstream_watch.ts";

/**
 * Pings an upstream whose agent is unreachable. An idle primary without its agent sends nothing for seconds. If its
 * postmaster answers, that counts as a message on the stream, so that a dead agent is not taken for a dead primary
 * (R7).
 */
export async function pingUnattendedUpstream(ctx: Context, watch: UpstreamWatch, overdueMs: number): Promise<void> {
  const { server, saved: { upstream }, nowMs: sentAtMs } = ctx;
  const member = ctx.state.members.get(upstream?.id ?? 0);
  if (server?.kind !== "standby" || !server.streaming) return;
  if (!member || ctx.ports.silentMsOf(member.id) < overdueMs) return;
  try {
    await withDeadline(
      ctx.clock,
      ctx.options.electionTimeoutMs,
      ctx.scope.signal,
      (signal) => ctx.machine.ping(member, signal),
    );
  } catch (error) {
    // Only a response is evidence, so the cause of a failure does not matter.
    ctx.debug(error);
    return;
  }

  // The standby may follow another node by now.
  if (ctx.saved.upstream !== upstream) return;
  watch.recordPing(sentAtMs);
  ctx.waker.wake();
}
