import { LIMIT_MS, waitUntil, withInstances } from "../kits/pg/instance/instance_kit.ts";

const ATTEMPTS = 40;
/** These deadlines expire at different steps of a login: before the socket has connected, and after. */
const SHORT_TIMEOUTS_MS = [0, 1, 2, 3];

Deno.test("a login that is abandoned at its deadline leaves no session on the server", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("a");
    const settings = { application_name: "abandoned" };

    for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
      const timeoutMs = SHORT_TIMEOUTS_MS[attempt % SHORT_TIMEOUTS_MS.length] ?? 0;
      await instance.open({ timeoutMs, settings }).then((connection) => connection.end(), () => {});
      // A complete login gives the abandoned one time to finish.
      await instance.connections.session({ timeoutMs: LIMIT_MS }, (run) => run("select"));
    }

    const listSessions = () => instance.query("select from pg_stat_activity where application_name = 'abandoned'");
    await waitUntil("all abandoned sessions have ended", async () => (await listSessions()).length === 0);
  }));
