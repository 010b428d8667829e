import { assertEquals, assertMatch } from "@std/assert";
import * as v from "valibot";
import { pollUntil, systemClock } from "../../base/mod.ts";
import { withJoinNode } from "../../tests/kits/server/api/join_kit.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";
import { ADMISSION } from "./admission_messages.ts";
import { decryptJoinMessage, parseJoinToken } from "./credentials/join_token.ts";

Deno.test("POST /v1/join", (t) =>
  withJoinNode(async ({ node, post, redeem }) => {
    const create = async (body = {}): Promise<{ token: string; expires_at_ms: number }> =>
      JSON.parse(await post("/v1/join-tokens", body));
    const { token } = await create();

    await t.step("refuses a clock that is far off", async () => {
      assertMatch(await redeem(token, { nowMs: 0 }), /clock is .* behind that of node ?1/);
    });

    await t.step("refuses to replace a node that runs, or that does not exist", async () => {
      const replace = (name: string): Promise<string> => redeem(token, { name, replacesAs: "witness" });
      assertMatch(await replace("node1"), /node ?1 is running/i);
      assertMatch(await replace("ndoe1"), /Cannot replace ndoe1.*did you mean node1/);
    });

    await t.step("refuses a place that would add a line to the new node's file", async () => {
      assertMatch(await redeem(token, { place: { zone: "a\nsite = b" } }), /token is invalid/);
    });

    await t.step("admits one of ten that race with a token", async () => {
      const texts = await Promise.all(Array.from({ length: 10 }, () => redeem(token)));
      const count = (part: string): number => texts.filter((text) => text.includes(part)).length;
      assertEquals([count('{"message"'), count("already used")], [1, 9]);
    });

    await t.step("gives a replacement the place of the last member that had its name", async () => {
      const removed = { name: "db", api: "", kind: "witness", version: "1.2.3", maxLevel: 1 } as const;
      await node.internal.propose(MEMBER_TABLE, { ...removed, id: 7, zone: "a" });
      await node.internal.propose(MEMBER_TABLE, { ...removed, id: 8, zone: "b", site: "west" });
      const { token } = await create();
      const { message } = JSON.parse(await redeem(token, { name: "db", replacesAs: "witness" }));
      const { nodeId, place } = v.parse(ADMISSION, decryptJoinMessage(parseJoinToken(token).key, message));
      assertEquals([nodeId, place], [8, { zone: "b", site: "west" }]);
    });

    await t.step("refuses an expired token", async () => {
      const short = await create({ expires_in_ms: 1 });
      await pollUntil(() => Promise.resolve(Date.now() > short.expires_at_ms || null), {
        clock: systemClock(),
        timeoutMs: 60_000,
        everyMs: 1,
      });
      assertMatch(await redeem(short.token), /has expired/);
    });
  }));
