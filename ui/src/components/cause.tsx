import { Fragment, type VNode } from "preact";

import type { PrecedingChange, RootCause } from "#proto/findings";
import { count } from "../format";
import { groupBy } from "../group";
import "./cause.css";
import { Status, type Tone } from "./states";

function when({ at }: PrecedingChange, { since }: RootCause): string {
  const lead = since && at ? since.seconds - at.seconds : 0n;
  return lead > 0n ? `${count(lead)} s earlier` : "at that time";
}

/** A cause with the changes before it and the log lines since, and then the other causes of the same time. */
export function Cause({ cause, tone }: { cause: RootCause; tone: Tone }): VNode {
  return (
    <>
      <div class="cause">
        <Status tone={tone}>
          <strong>{cause.message}</strong>
        </Status>
        {cause.changes.map((change, i) => (
          <p key={i}>
            {when(change, cause)}: {change.message}
            {change.undo && (
              <>
                ; undo with <code>{change.undo}</code>
              </>
            )}
          </p>
        ))}
        {[...groupBy(cause.logLines, (line) => line.service)].map(([service, lines]) => (
          <Fragment key={service}>
            <p class="muted">Frequent in the log of {service} since then:</p>
            <ul class="mono">
              {lines.map((line, i) => (
                <li key={i}>
                  <span>{count(line.count)}×</span>
                  {line.text}
                </li>
              ))}
            </ul>
          </Fragment>
        ))}
      </div>
      {cause.others.map((other, i) => (
        <Cause key={i} cause={other} tone={tone} />
      ))}
    </>
  );
}
