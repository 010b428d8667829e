/**
 * Tests `open()`, which logs in to a PostgreSQL instance within a deadline. `kit.primary()` starts a real server, and
 * `waitUntil()` fails if its condition does not come true within `LIMIT_MS`.
 *
 * @module
 */
import type { Instance } from "../../pg/instance/mod.ts";
import { LIMIT_MS, waitUntil, withInstances } from "../kits/pg/instance/instance_kit.ts";

/** These deadlines expire at different steps of a login: before the socket has connected, and after. */
const SHORT_TIMEOUTS_MS = [0, 1, 2, 3];
/** Which step a deadline hits is a race, so each is tried several times. */
const ROUNDS = 10;

/** Logs in as the application "abandoned". If the login beats its deadline, the session is ended normally. */
async function tryLogin(instance: Instance, timeoutMs: number): Promise<void> {
  const session = await instance.open({ timeoutMs, settings: { application_name: "abandoned" } }).catch(() => null);
  await session?.end();
}

Deno.test("a login that is abandoned at its deadline leaves no session on the server", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("a");

    for (let round = 0; round < ROUNDS; round++) {
      for (const timeoutMs of SHORT_TIMEOUTS_MS) {
        await tryLogin(instance, timeoutMs);
        // A complete login gives the abandoned one time to finish.
        await instance.connections.session({ timeoutMs: LIMIT_MS }, (run) => run("select"));
      }
    }

    await waitUntil("all abandoned sessions have ended", async () => {
      const sessions = await instance.query("select from pg_stat_activity where application_name = 'abandoned'");
      return sessions.length === 0;
    });
  }));
