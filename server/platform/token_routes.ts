import { shortDigestOf } from "./http/digest.ts";
import { Problem } from "./http/problem.ts";
import { bindRoutes, type Route } from "./http/route.ts";
import { type ChangeJson, PLATFORM_API, type TokenJson } from "./http/schemas.ts";
import type { LocalNode } from "./local_node.ts";
import { isTokenName, makeToken, type NamedToken, TOKENS } from "./tokens.ts";

/** The routes for named tokens, and those to query or cancel a change whose response the client never received. */
export function tokenRoutes(node: LocalNode): Route[] {
  return bindRoutes(PLATFORM_API, {
    "GET /v1/changes/:id": ({ id }) => getChangeState(node, id),
    "DELETE /v1/changes/:id": async ({ id }, { deadline }) => {
      node.requireMember();
      await node.internal.cancel(shortDigestOf(id), deadline);
      return await getChangeState(node, id);
    },
    "POST /v1/tokens": async ({ body: { name, right, prefix = "", expires_in_ms: lifeMs } }, { deadline }) => {
      if (!isTokenName(name)) {
        throw new Problem(
          "bad_request",
          "name: it must be 1 to 63 letters, digits, dots and hyphens, and begin with a letter or digit",
        );
      }
      if (prefix !== "" && right !== "keys") {
        throw new Problem("bad_request", "prefix: only a token with the right keys can have one");
      }
      const { secret, token } = makeToken({ name, right, prefix }, lifeMs);
      const result = await node.proposer.proposeStep(TOKENS, { type: "create", token }, deadline);
      if (result.kind === "refused") throw new Problem("conflict", result.why);
      return { ...tokenToJson(token), token: secret };
    },
    "GET /v1/tokens": async () => {
      const table = await node.read(() => node.state(TOKENS));
      return { tokens: [...table.values()].map(tokenToJson) };
    },
    "DELETE /v1/tokens/:name": async ({ name }, call) => {
      const result = await node.proposer.proposeOnce(TOKENS, { type: "revoke", name }, call);
      if (result.kind === "done") return { name, revoked: true };
      throw new Problem("not_found", `There is no token "${name}"`);
    },
  });
}

function tokenToJson({ name, right, prefix, createdAtMs, expiresAtMs }: NamedToken): TokenJson {
  return { name, right, prefix, created_at_ms: createdAtMs, expires_at_ms: expiresAtMs };
}

async function getChangeState(node: LocalNode, id: string): Promise<ChangeJson> {
  const { kind, ...more } = await node.read(() => node.machine.change(shortDigestOf(id)));
  return { id, state: kind, ...more };
}
