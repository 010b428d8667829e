import {
  type CliResult,
  type FakeIoOptions,
  fakeProblem,
  type FakeResponder,
  type RecordedRequest,
  runMain,
  startFakeNode,
} from "./cli_kit.ts";

/** Answers by method and path; all else is not found. */
export function fakeRoutes(
  answers: Readonly<Record<string, unknown>>,
): FakeResponder {
  return ({ method, path }) => {
    const body = answers[`${method} ${path}`];
    if (body instanceof Response) return body.clone();
    return body === undefined
      ? fakeProblem(404, "not_found", { detail: `No ${method} ${path}` })
      : Response.json(body);
  };
}

/** How a command of ctl ended, and what it asked for. */
export interface CtlTestResult extends CliResult {
  readonly seen: readonly RecordedRequest[];
}

/** Runs a command of ctl against a node that gives these answers. */
export async function ctl(
  line: readonly string[],
  answer: FakeResponder,
  world: FakeIoOptions = {},
): Promise<CtlTestResult> {
  await using node = startFakeNode(answer);
  const ended = await runMain(["ctl", "--api", node.api, ...line], world);
  return { ...ended, seen: node.seen };
}
