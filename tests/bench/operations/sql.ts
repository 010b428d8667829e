import { pollUntil, present, systemClock } from "../../../base/mod.ts";
import { connectPostgres, type WireConnection, WireError } from "../../kits/postgres/mod.ts";

export const HOST = "127.0.0.1";
/** The limit for any one operation. */
export const LONG_MS = 1_800_000;

export function connectAt(port: number, database = "postgres"): Promise<WireConnection> {
  return connectPostgres({ address: { host: HOST, port }, database, timeoutMs: 60_000 });
}

/** Returns the first value of a query; null if the server refuses. */
export async function ask(port: number, sql: string): Promise<string | null> {
  try {
    using session = await connectAt(port);
    return (await session.query(sql, LONG_MS)).rows[0]?.[0] ?? "";
  } catch (error) {
    if (error instanceof WireError) return null;
    throw error;
  }
}

export async function poll<T>(read: () => T | null | Promise<T | null>, everyMs = 10): Promise<T> {
  return present(await pollUntil(read, { clock: systemClock(), timeoutMs: LONG_MS, everyMs }), "the awaited state");
}
