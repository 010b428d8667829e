// Tests how a member admits a new node that presents a single-use join token. The steps run in order against one
// member, "node1", which is a witness: a node without PostgreSQL. A failure domain is a node's zone and site.

import { assertEquals, assertMatch } from "@std/assert";
import * as v from "valibot";
import { waitFor } from "../../tests/kits/base/wait.ts";
import { withJoinNode } from "../../tests/kits/server/api/join_kit.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";
import { ADMISSION } from "./admission_messages.ts";
import { decryptJoinMessage, parseJoinToken } from "./credentials/join_token.ts";

Deno.test("POST /v1/join", (t) =>
  // `redeem` sends a join request with a token, and returns the response's body. A request with `replacesAs` asks to
  // take the place of the member called `name`, and `place` is the new node's failure domain.
  withJoinNode(async ({ node, post, redeem }) => {
    const createToken = async (body = {}): Promise<{ token: string; expires_at_ms: number }> =>
      JSON.parse(await post("/v1/join-tokens", body));
    // A rejected request does not use up the token, so the steps share it until one is admitted.
    const { token } = await createToken();

    await t.step("rejects a node whose clock is far behind", async () => {
      const response = await redeem(token, { nowMs: 0 });

      assertMatch(response, /clock is .* behind that of node ?1/);
    });

    await t.step("refuses to replace a running node", async () => {
      const response = await redeem(token, { name: "node1", replacesAs: "witness" });

      assertMatch(response, /node ?1 is running/i);
    });

    await t.step("suggests a name if the node to replace is unknown", async () => {
      const response = await redeem(token, { name: "ndoe1", replacesAs: "witness" });

      assertMatch(response, /Cannot replace ndoe1.*did you mean node1/);
    });

    await t.step("rejects a failure domain that would inject a line into the configuration file", async () => {
      const response = await redeem(token, { place: { zone: "a\nsite = b" } });

      // A malformed request gets the same response as one with a wrong token.
      assertMatch(response, /token is invalid/);
    });

    await t.step("admits only one of ten concurrent requests with the same token", async () => {
      const responses = await Promise.all(Array.from({ length: 10 }, () => redeem(token)));

      // Only an admission has an encrypted message.
      const admissions = responses.filter((text) => text.includes('{"message"'));
      const refusals = responses.filter((text) => text.includes("already used"));
      assertEquals(admissions.length, 1);
      assertEquals(refusals.length, 9);
    });

    await t.step("gives a replacement the identity of the last member with its name", async () => {
      const formerMember = { name: "db", api: "", kind: "witness", version: "1.2.3", maxLevel: 1 } as const;
      await node.internal.propose(MEMBER_TABLE, { ...formerMember, id: 7, zone: "a" });
      await node.internal.propose(MEMBER_TABLE, { ...formerMember, id: 8, zone: "b", site: "west" });
      const fresh = await createToken();

      const response = await redeem(fresh.token, { name: "db", replacesAs: "witness" });

      const decrypted = decryptJoinMessage(parseJoinToken(fresh.token).key, JSON.parse(response).message);
      const admission = v.parse(ADMISSION, decrypted);
      assertEquals(admission.nodeId, 8);
      assertEquals(admission.place, { zone: "b", site: "west" });
    });

    await t.step("refuses an expired token", async () => {
      const shortLived = await createToken({ expires_in_ms: 1 });
      await waitFor("the token has expired", () => Date.now() > shortLived.expires_at_ms);

      const response = await redeem(shortLived.token);

      assertMatch(response, /has expired/);
    });
  }));
