import { errorResponse } from "../../../pg/protocol/mod.ts";

/** The SQLSTATE, message and hint with which a client is refused. */
export interface ClientRefusal {
  readonly code:
    | "57P01"
    | "57P03"
    | "53300"
    | "22023"
    | "08006"
    | "08P01"
    | "28000";
  readonly message: string;
  readonly hint: string;
}

/**
 * Encodes a refusal as PostgreSQL would.
 *
 * @param refusal The error fields.
 * @returns An `ErrorResponse`.
 */
export function encodeClientRefusal(
  { code, message, hint }: ClientRefusal,
): Uint8Array {
  const fields = { severity: "FATAL", sqlState: code, message } as const;
  return errorResponse(hint === "" ? fields : { ...fields, hint });
}
