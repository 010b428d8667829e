import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { InstanceError, TOO_MANY_CONNECTIONS } from "../../pg/instance/mod.ts";
import { LIMIT_MS, withInstances } from "../kits/pg/instance/instance_kit.ts";

/** PostgreSQL's default. */
const MAX_CONNECTIONS = 100;

// A timeout would count as a hung primary, and could start a failover (rule R9 in docs/internals/rules.md).
Deno.test("a login to a full server fails with the server's error, not with a timeout", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("full");
    await using sessions = new AsyncDisposableStack();

    const error = await assertRejects(async () => {
      for (let count = 0; count <= MAX_CONNECTIONS; count++) {
        sessions.adopt(await instance.open({ timeoutMs: LIMIT_MS }), (session) => session.end());
      }
    }, InstanceError);

    assertEquals(error.sqlState, TOO_MANY_CONNECTIONS);
    assertStringIncludes(error.message, "too many clients");
  }));
