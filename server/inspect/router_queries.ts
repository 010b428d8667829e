import {
  type Clock,
  formatLsn,
  type Lsn,
  parseLsn,
  pollUntil,
} from "../../base/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";

const QUERY_TIMEOUT_MS = 500;
/** How long one question waits for replay. The router asks again. */
const REPLAY_WAIT_MS = 200;
/** The wait shares a connection with other questions of routers, so each look is short. */
const LOOK_MS = 5;
const POLL_MS = 1;
const FIRST_MAJOR_WITH_WAIT = 19;

const POSITION = `
select case when pg_catalog.pg_is_in_recovery() then pg_catalog.pg_last_wal_replay_lsn()
  else pg_catalog.pg_current_wal_flush_lsn() end::pg_catalog.text as lsn, pg_catalog.pg_is_in_recovery() as "isStandby"`;

function ask<T>(
  instance: Pick<Instance, "query">,
  text: string,
  ...params: string[]
): Promise<T[]> {
  return instance.query<T>(text, params, {
    timeoutMs: QUERY_TIMEOUT_MS,
    connection: "waits",
  });
}

/** Returns a role's stored password; null if it has none. */
export async function queryPasswordVerifier(
  instance: Pick<Instance, "query">,
  user: string,
): Promise<string | null> {
  const [row] = await ask<{ verifier: string | null }>(
    instance,
    "select rolpassword as verifier from pg_catalog.pg_authid where rolname = $1",
    user,
  );
  return row?.verifier ?? null;
}

/** Returns how far a standby has replayed, or a primary has flushed. */
export async function queryWalPosition(
  instance: Pick<Instance, "query">,
): Promise<{ readonly lsn: Lsn; readonly isStandby: boolean }> {
  const [row] = await ask<{ lsn: string; isStandby: boolean }>(
    instance,
    POSITION,
  );
  return {
    lsn: parseLsn(row?.lsn ?? "") ?? 0,
    isStandby: row?.isStandby ?? true,
  };
}

/** Waits a moment for a position, and returns the one that the server has then. */
export async function awaitWalPosition(
  instance: Pick<Instance, "query">,
  { lsn, major, clock }: {
    readonly lsn: Lsn;
    readonly major: number;
    readonly clock: Clock;
  },
): Promise<Lsn> {
  let reached = 0;
  await pollUntil(async () => {
    const position = await queryWalPosition(instance);
    reached = position.lsn;
    if (reached >= lsn) return true;
    if (position.isStandby && major >= FIRST_MAJOR_WITH_WAIT) {
      await ask(
        instance,
        `wait for lsn '${
          formatLsn(lsn)
        }' with (timeout '${LOOK_MS}ms', no_throw)`,
      );
    }
    return null;
  }, {
    clock,
    timeoutMs: REPLAY_WAIT_MS,
    everyMs: major >= FIRST_MAJOR_WITH_WAIT ? 0 : POLL_MS,
  });
  return reached;
}
