/**
 * The API contracts for membership, Raft leadership, the cluster secret and join tokens. routes.ts has their handlers.
 *
 * @module
 */
import * as v from "valibot";
import {
  booleanParameter,
  type Contracts,
  EMPTY_BODY,
  MEMBER_ID,
  MEMBER_ID_FIELD,
  requiredStringParameter,
} from "../platform/http/contract.ts";
import { described, responseSchema, UINT } from "../platform/http/schemas.ts";

/** How long a join token is valid by default. */
export const JOIN_TOKEN_LIFETIME_MS = 3_600_000;
const MAX_JOIN_TOKEN_LIFETIME_MS = 7 * 86_400_000;

export const NEW_LEADER_RESPONSE = responseSchema("The new Raft leader", { leader_id: UINT, term: UINT });
export const SECRET_RESPONSE = responseSchema("The cluster secret", { secret: v.string() });
export const JOIN_RESPONSE = responseSchema("The new node's ID and secrets, encrypted with the join token", {
  message: v.string(),
});

/** The contracts by method and path. platform/http/contract.ts explains their fields. */
export const MEMBERS_API = {
  "POST /v1/nodes": {
    access: "administer",
    summary: "Add a node",
    body: v.strictObject({
      id: MEMBER_ID_FIELD,
      raft_address: v.pipe(v.string(), v.nonEmpty()),
      role: v.optional(v.picklist(["voter", "witness", "learner"]), "voter"),
      expected_configuration_index: v.optional(UINT),
    }),
    status: 201,
    response: responseSchema("The node was added", { id: UINT, added: v.boolean() }),
  },
  "DELETE /v1/nodes/:id": {
    access: "administer",
    summary: "Remove a node",
    params: {
      ...MEMBER_ID,
      force: booleanParameter("Remove the node even if too few reachable nodes would remain"),
    },
    response: responseSchema("The node was removed", {
      id: UINT,
      removed: v.boolean(),
      api: described(
        v.nullable(v.string()),
        "API address of the removed node, which standalone routers must no longer use",
      ),
      secret_invalidated: described(
        v.boolean(),
        "Whether the cluster secret was invalidated. A secret that you supplied must be rotated manually",
      ),
    }),
  },
  "GET /v1/secret": {
    isSecret: true,
    access: "administer",
    summary: "Get the cluster secret, which authenticates new nodes",
    response: SECRET_RESPONSE,
  },
  "POST /v1/secret": {
    access: "administer",
    summary: "Rotate the cluster secret",
    body: EMPTY_BODY,
    response: SECRET_RESPONSE,
  },
  "POST /v1/nodes/:id/promote": {
    access: "administer",
    summary: "Promote a read replica or Raft learner to voter",
    params: MEMBER_ID,
    response: responseSchema("The learner is now a voter", { id: UINT, promoted: v.boolean() }),
  },
  "POST /v1/nodes/:id/demote": {
    access: "administer",
    summary: "Turn a voter into a read replica",
    params: MEMBER_ID,
    response: responseSchema("The node is now a read replica", { id: UINT, demoted: v.boolean() }),
    isIdempotent: true,
    isLong: true,
  },
  "POST /v1/transfer": {
    access: "operate",
    summary: "Transfer Raft leadership",
    body: v.strictObject({ target: v.optional(MEMBER_ID_FIELD) }),
    response: NEW_LEADER_RESPONSE,
  },
  "POST /v1/election": {
    access: "operate",
    summary: "Start a Raft election on this node",
    body: EMPTY_BODY,
    response: NEW_LEADER_RESPONSE,
    isLocal: true,
  },
  "POST /v1/snapshot": {
    access: "operate",
    summary: "Take a Raft snapshot",
    body: EMPTY_BODY,
    status: 202,
    response: responseSchema("The snapshot was started", { started: v.boolean() }),
    isLocal: true,
  },
  "POST /v1/join-tokens": {
    access: "administer",
    summary: "Create a single-use join token",
    body: v.strictObject({
      expires_in_ms: v.optional(
        v.pipe(v.number(), v.integer(), v.minValue(1), v.maxValue(MAX_JOIN_TOKEN_LIFETIME_MS)),
        JOIN_TOKEN_LIFETIME_MS,
      ),
    }),
    status: 201,
    response: responseSchema("A single-use token for pgraft init --join", {
      token: v.string(),
      expires_at_ms: UINT,
    }),
    isIdempotent: true,
  },
  "POST /v1/join": {
    // A new node has no API token. It authenticates by encrypting its message with the join token.
    access: "open",
    summary: "Redeem a join token; the request must be encrypted with that token",
    params: {
      token_id: requiredStringParameter("The public part of the token"),
      message: requiredStringParameter("The request, encrypted with the token"),
    },
    response: JOIN_RESPONSE,
  },
} satisfies Contracts;
