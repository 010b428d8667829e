/**
 * The FATAL error with which the router refuses a client or terminates its session.
 *
 * @module
 */
import { bytesOfRawText, errorResponse } from "../../../../pg/protocol/mod.ts";

/** The SQLSTATE, message and hint with which a client is refused. */
export interface ClientRefusal {
  readonly code: "57014" | "57P01" | "57P03" | "53300" | "22023" | "08006" | "08P01" | "28000";
  readonly message: string;
  readonly hint?: string;
}

/** Encodes a refusal as PostgreSQL would. */
export function encodeClientRefusal({ code, ...texts }: ClientRefusal): Uint8Array {
  return bytesOfRawText(errorResponse({ severity: "FATAL", sqlState: code, ...texts }));
}
