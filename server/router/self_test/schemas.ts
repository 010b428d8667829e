/**
 * The result of a router's self-tests, as the router reports it and as the API shows it.
 *
 * @module
 */
import * as v from "valibot";
import type { JsonOf } from "../../platform/http/contract.ts";
import { described, UINT } from "../../platform/http/schemas.ts";

/** The length to which a router cuts the error of a failed test. */
export const MAX_ERROR_LENGTH = 300;

/** It also validates what a standalone router reports. The error is then untrusted text. */
export const SELF_TEST_SCHEMA = v.object({
  state: described(
    v.picklist(["pending", "passing", "intermittent", "failing", "drained"]),
    "pending: no test has succeeded or failed twice yet. failing: the last two tests failed. " +
      "intermittent: tests have failed on and off within a minute, or have only just begun to pass again. " +
      "A drained router runs no tests",
  ),
  error: described(
    v.nullable(v.pipe(v.string(), v.maxLength(MAX_ERROR_LENGTH))),
    "The error of the last failed test, as a client would get it; null unless the state is failing or intermittent",
  ),
  is_full: described(v.boolean(), "Whether that error is a connection limit of the router or of PostgreSQL"),
  age_ms: described(v.nullable(UINT), "Time since the last test, in milliseconds; null before the first"),
  failing_ms: described(UINT, "For how long tests have failed without a break, not at a limit, in milliseconds"),
  outages: described(UINT, "The number of separate runs of failed tests within the last minute"),
});
/** What a router's recent self-tests have shown. */
export type SelfTestJson = JsonOf<typeof SELF_TEST_SCHEMA>;

/** The result before the first test. */
export const UNTESTED: SelfTestJson = {
  state: "pending",
  error: null,
  is_full: false,
  age_ms: null,
  failing_ms: 0,
  outages: 0,
};
