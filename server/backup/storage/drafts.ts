/**
 * Drafts are the temporary files of uploads. On storage where a partly written file would be visible, an object is
 * written as a draft, and gets its key only once it is complete.
 *
 * @module
 */

export const DRAFTS_FOLDER = ".drafts";
/** A draft's name is a time and a random ID. */
const DRAFT_NAME = /^\d{13}-[\da-f-]{36}$/;
const DRAFT_LIFETIME_MS = 3_600_000;

/** Returns a unique name for a draft. */
export function newDraftName(): string {
  return `${Date.now()}-${crypto.randomUUID()}`;
}

/** Whether a draft is so old that its writer must have crashed. */
export function isOldDraft(name: string): boolean {
  return DRAFT_NAME.test(name) && Date.now() - parseInt(name, 10) > DRAFT_LIFETIME_MS;
}
