import { assertEquals, assertMatch } from "@std/assert";
import * as v from "valibot";
import { pollUntil, systemClock } from "../../base/mod.ts";
import { withJoinNode } from "../../tests/kits/server/api/join_kit.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";
import { ADMISSION } from "./admission_messages.ts";
import { decryptJoinMessage, parseJoinToken } from "./credentials/join_token.ts";

Deno.test("POST /v1/join", (t) =>
  // `redeem` sends a join request with a token, and returns the response's body.
  withJoinNode(async ({ node, post, redeem }) => {
    const createToken = async (body = {}): Promise<{ token: string; expires_at_ms: number }> =>
      JSON.parse(await post("/v1/join-tokens", body));
    const { token } = await createToken();

    await t.step("rejects a node whose clock is far behind", async () => {
      assertMatch(await redeem(token, { nowMs: 0 }), /clock is .* behind that of node ?1/);
    });

    await t.step("refuses to replace a running or unknown node", async () => {
      const replace = (name: string): Promise<string> => redeem(token, { name, replacesAs: "witness" });
      assertMatch(await replace("node1"), /node ?1 is running/i);
      assertMatch(await replace("ndoe1"), /Cannot replace ndoe1.*did you mean node1/);
    });

    await t.step("rejects a failure domain that would inject a line into the configuration file", async () => {
      assertMatch(await redeem(token, { place: { zone: "a\nsite = b" } }), /token is invalid/);
    });

    await t.step("admits only one of ten concurrent requests with the same token", async () => {
      const responses = await Promise.all(Array.from({ length: 10 }, () => redeem(token)));
      const count = (part: string): number => responses.filter((text) => text.includes(part)).length;
      // Only a successful response has an encrypted message.
      assertEquals([count('{"message"'), count("already used")], [1, 9]);
    });

    await t.step("gives a replacement the ID and failure domain of the last member with its name", async () => {
      const removed = { name: "db", api: "", kind: "witness", version: "1.2.3", maxLevel: 1 } as const;
      await node.internal.propose(MEMBER_TABLE, { ...removed, id: 7, zone: "a" });
      await node.internal.propose(MEMBER_TABLE, { ...removed, id: 8, zone: "b", site: "west" });

      const { token } = await createToken();
      const { message } = JSON.parse(await redeem(token, { name: "db", replacesAs: "witness" }));

      const { nodeId, place } = v.parse(ADMISSION, decryptJoinMessage(parseJoinToken(token).key, message));
      assertEquals([nodeId, place], [8, { zone: "b", site: "west" }]);
    });

    await t.step("refuses an expired token", async () => {
      const shortLived = await createToken({ expires_in_ms: 1 });
      await pollUntil(() => Promise.resolve(Date.now() > shortLived.expires_at_ms || null), {
        clock: systemClock(),
        timeoutMs: 60_000,
        everyMs: 1,
      });

      assertMatch(await redeem(shortLived.token), /has expired/);
    });
  }));
