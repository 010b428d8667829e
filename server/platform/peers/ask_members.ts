import { messageOf } from "../../../base/mod.ts";
import type { MissingMembersJson } from "../../health/schemas.ts";

/** The answers of those members that gave one. */
export interface GatheredAnswers<T> {
  readonly answers: readonly { member_id: number; member: string; answer: T }[];
  readonly missing: MissingMembersJson;
}

/** Asks members at the same time. One that fails does not hide the others. */
export async function askEachMember<T>(
  members: readonly { readonly id: number; readonly name: string }[],
  ask: (id: number) => Promise<T>,
): Promise<GatheredAnswers<T>> {
  const results = await Promise.all(members.map(({ id, name }) =>
    ask(id).then(
      (answer) => ({ member_id: id, member: name, answer }),
      (error) => ({ member_id: id, member: name, why: messageOf(error) }),
    )
  ));
  return {
    answers: results.filter((one) => "answer" in one),
    missing: results.filter((one) => "why" in one),
  };
}
