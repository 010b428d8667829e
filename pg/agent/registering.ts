import { delayToBeat, messageOf, pause } from "../../base/mod.ts";
import type { Body } from "./agent_state.ts";
import { drawPassword, keepPassword } from "./password_file.ts";

/** The interval between checks that the registration is current. */
const REGISTER_INTERVAL_MS = 500;

/** Keeps the member and its address registered, and reports that its agent is back (R8). */
export async function keepRegistered(body: Body): Promise<void> {
  const { options, stopping } = body;
  const { clock, log } = options;
  while (!stopping.signal.aborted) {
    try {
      if (body.confirmed) await registerOnce(body);
    } catch (error) {
      log("info", `Could not register yet: ${messageOf(error)}`);
    }
    const delayMs = delayToBeat(clock.nowMs(), REGISTER_INTERVAL_MS);
    await pause(clock, delayMs, stopping.signal);
  }
}

async function registerOnce(body: Body): Promise<void> {
  const { id, address, version, mode, ports, directory } = body.options;
  const known = ports.state().members.get(id);
  const { host, port } = address;
  const verifier = ports.knowsOwnRoles() ? body.own.verifier : undefined;
  const isKnown = known?.host === host && known.port === port &&
    known.version === version &&
    (verifier === undefined || known.verifier === verifier);
  const told = { type: "register", id, host, port, version, mode } as const;
  if (verifier !== undefined && body.mustDraw) {
    // Propose before saving: after a crash in between, the agent registers the old password again.
    const drawn = drawPassword();
    await ports.propose({ ...told, verifier: drawn.verifier });
    await keepPassword(directory, drawn);
    body.own = drawn;
    body.mustDraw = false;
    body.waker.poke();
  } else if (!isKnown) {
    await ports.propose({
      ...told,
      ...verifier === undefined ? {} : { verifier },
    });
  } else if (known.away && !body.stopping.signal.aborted) {
    await setAway(body, false);
  }
}

/** Reports to the cluster whether PostgreSQL runs without its agent on purpose. */
export async function setAway(body: Body, away: boolean): Promise<void> {
  const { id, ports } = body.options;
  await ports.propose({ type: "away", id, away });
}
