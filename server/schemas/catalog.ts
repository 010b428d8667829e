import * as v from "valibot";
import { described, type JsonOf, responseSchema, UINT } from "./fields.ts";
import { NEW_PRIMARY_RESPONSE } from "./failover.ts";

export const USERS_RESPONSE = responseSchema(
  "The roles that may log in, without those of pgraft",
  {
    users: v.array(
      v.object({
        name: v.string(),
        superuser: v.boolean(),
        createdb: v.boolean(),
        has_password: v.boolean(),
        member_of: v.array(v.string()),
      }),
    ),
  },
);
/** The users of PostgreSQL. */
export type UsersJson = JsonOf<typeof USERS_RESPONSE>["users"];

export const DATABASES_RESPONSE = responseSchema(
  "The databases, without templates",
  {
    databases: v.array(
      v.object({
        name: v.string(),
        owner: v.string(),
        encoding: v.string(),
        collation: v.string(),
        sessions: UINT,
      }),
    ),
  },
);
/** The databases of PostgreSQL. */
export type DatabasesJson = JsonOf<typeof DATABASES_RESPONSE>["databases"];

export const CATALOG_CHANGED_RESPONSE = responseSchema(
  "The change is committed under the sync rule",
  { name: v.string() },
);

export const LOCAL_LOGIN_RESPONSE = responseSchema(
  "How root and the node's OS user log in on this machine",
  {
    id: UINT,
    socket_directory: v.nullable(v.string()),
    superuser: v.string(),
  },
);

export const DRILL_RESPONSE = responseSchema(
  "The failover that followed the crash",
  {
    ...NEW_PRIMARY_RESPONSE.entries,
    crashed: UINT,
    acknowledged_lsn: described(
      v.string(),
      "A commit that was acknowledged just before the crash",
    ),
  },
);
