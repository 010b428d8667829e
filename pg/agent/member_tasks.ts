import type { MemberOrder, OrderOutcome } from "../cluster/mod.ts";
import type { Body } from "./agent_state.ts";
import { noteConfiguration } from "./configuring.ts";
import { stopServer } from "./standby_steps.ts";

const DONE: OrderOutcome = { done: true, why: "" };
/** A task that has not started within this time expires. */
const MAX_AGE_MS = 600_000;

/** Runs the member's pending task when the agent is idle. */
export async function keepOrders(body: Body): Promise<void> {
  const { ports, id } = body.options;
  const { phase, members } = ports.state();
  const order = members.get(id)?.order ?? null;
  if (!order || order.outcome !== null || body.job !== null) return;
  // Do not disturb a member during a change of primary.
  if (phase.kind !== "open" || phase.handover) return;
  const outcome = body.orderNumber === order.number
    ? outcomeOf(body, order)
    : await begin(body, order);
  if (outcome === null) return;
  await ports.propose({ type: "fulfil", id, number: order.number, outcome });
}

/** Starts a task. Returns the outcome if it is known at once. */
async function begin(
  body: Body,
  order: MemberOrder,
): Promise<OrderOutcome | null> {
  const { options } = body;
  const { number, kind } = order;
  const why = whyNot(body, order);
  if (why !== null) return { done: false, why };
  options.log("info", `An operator asks for a ${kind}`);
  body.orderNumber = number;
  switch (kind) {
    case "reload":
      await options.instance.reload();
      await noteConfiguration(body);
      return DONE;
    case "restart":
      await stopServer(body, "fast", "An operator asks for a restart");
      body.waker.poke();
      return null;
    case "reinit":
      body.mustClone = true;
      body.waker.poke();
      return null;
    case "password":
      if (!options.ports.knowsOwnRoles()) {
        const why = "Members share a password until the last one is upgraded";
        return { done: false, why };
      }
      body.mustDraw = true;
      return null;
  }
}

/** Since the request, the task may have expired or the member may have become primary. */
function whyNot(
  { view, options: { ports } }: Body,
  { kind, inPlace, atMs }: MemberOrder,
): string | null {
  if (ports.wallMs() - atMs > MAX_AGE_MS) {
    return "The task has expired; request it again";
  }
  if (view?.server.kind !== "primary") return null;
  if (kind === "reinit") {
    return "The primary cannot be reinitialized: it is the source of all clones";
  }
  return kind === "restart" && !inPlace
    ? "It is the primary by now; ask again"
    : null;
}

/** The outcome of a started task; null while it runs. */
function outcomeOf(
  { view, mustClone, mustDraw, own, options: { ports } }: Body,
  { kind }: MemberOrder,
): OrderOutcome | null {
  const server = view?.server;
  switch (kind) {
    case "reload":
      return DONE;
    case "restart":
      return server?.kind === "standby" || server?.kind === "primary"
        ? DONE
        : null;
    case "password":
      return !mustDraw && ports.isAdmitted(own.verifier) ? DONE : null;
    case "reinit":
      return !mustClone && server?.kind === "standby" && server.streaming
        ? DONE
        : null;
  }
}
