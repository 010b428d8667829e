import { declareSqlFunction, defineSqlFunctions } from "./rows.ts";
import type { SqlFunction } from "./types.ts";

/** The caller's FETCH submits the operation. See {@linkcode submitSql} for the reason. */
const EXECUTE_BODY = `DECLARE
    submission CONSTANT refcursor := pgraft._open_submission("sql", "kind", statement_timestamp() = transaction_timestamp());
    number bigint;
  BEGIN
    FETCH submission INTO number;
    CLOSE submission;
    RETURN number;
  END;`;

/** The functions of replicated SQL: statements that are committed to the Raft log before the primary runs them. */
export const EXECUTE_FUNCTIONS: readonly SqlFunction[] = [
  {
    ...declareSqlFunction("Replicated SQL", "1.1", {
      name: "pgraft_execute",
      takes: "sql text, kind text = 'custom'",
      returns: "bigint",
      access: "admin",
      doc:
        "Puts statements into the Raft log; the primary runs them once, in order, in this database and with the caller's rights. Returns the operation's index once they have run, or raises how they failed; within a transaction block at once.",
    }),
    implementation: {
      kind: "body",
      body: EXECUTE_BODY,
      former: {
        until: "1.2",
        body:
          'RETURN pgraft._execute("sql", "kind", c.role, c.proof, statement_timestamp() = transaction_timestamp()) FROM pgraft._caller c;',
      },
    },
  },
  ...defineSqlFunctions("Replicated SQL", "1.1", [
    {
      name: "pgraft_execute_result",
      audit: "none",
      takes: "operation bigint",
      returns: {
        rows:
          "raft_index bigint, kind text, state text, sqlstate text, error text, database text, role text, sql text, " +
          "submitted_at timestamptz, finished_at timestamptz, epoch bigint",
      },
      access: "admin",
      doc:
        "What became of an operation: `state` is `waiting`, `done` or `failed`. The last 1000 are kept.",
    },
  ]),
];
