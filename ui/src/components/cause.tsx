// A cause with the changes before it, and the log lines since.

import { Fragment, type ComponentChildren, type VNode } from "preact";

import type { PrecedingChange, RootCause } from "#proto/findings";
import { api } from "../api";
import { severityTone } from "../faults";
import { count, seconds } from "../format";
import { groupBy } from "../group";
import { useQuery } from "../live";
import { resolve } from "../names";
import { logPath, servicePath, stackName } from "../paths";
import "./cause.css";
import { Prose } from "./prose";
import { Status } from "./states";

interface CauseProps {
  cause: RootCause;
  /** The stack to which its names are relative. */
  stack: string;
}

interface DetailsProps extends CauseProps {
  /** Returns what undoes a change. By default, that is its command. */
  undoOf?: (change: PrecedingChange) => ComponentChildren;
  /** Further links. */
  children?: ComponentChildren;
}

function when({ at }: PrecedingChange, { since }: RootCause): string {
  const lead = since && at ? since.seconds - at.seconds : 0n;
  return lead > 0n ? `${count(lead)} s earlier` : "At that time";
}

export function undoCommand({ undo }: PrecedingChange): ComponentChildren {
  return (
    undo && (
      <span class="muted">
        Undo with <code>{undo}</code>
      </span>
    )
  );
}

/** A cause, and then the other causes of the same time. */
export function Cause({ cause, stack, isOver = false }: CauseProps & { isOver?: boolean }): VNode {
  return (
    <>
      {[cause, ...cause.others].map((one, i) => (
        <div key={i} class="cause">
          <Status tone={isOver ? "idle" : severityTone(one.severity)}>
            <strong>
              <Prose text={one.message} />
            </strong>
          </Status>
          <CauseDetails cause={one} stack={stack} />
        </div>
      ))}
    </>
  );
}

/** All of a cause but its sentence. */
export function CauseDetails({ cause, stack, undoOf = undoCommand, children }: DetailsProps): VNode {
  return (
    <>
      <div class="row cause-links">
        <Culprit cause={cause} stack={stack} />
        {children}
      </div>
      {cause.changes.map((change) => (
        <div key={change.message} class="row">
          <span>
            {when(change, cause)}: {change.message}
          </span>
          {undoOf(change)}
        </div>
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
    </>
  );
}

/** Names the culprit. It has links unless it is a host outside the cluster, or has been removed. */
function Culprit({ cause: { chain, since }, stack: own }: CauseProps): VNode {
  const culprit = chain.at(-1) ?? "";
  const { stack, name } = resolve(own, culprit);
  const { data } = useQuery(api.services.getService, { service: `${stackName(stack)}/${name}` });
  // The API also takes a prefix of an id.
  const isService = data?.service?.spec?.name === name;
  return (
    <>
      <span>
        Culprit: <strong>{isService ? <a href={servicePath(stack, name)}>{culprit}</a> : culprit}</strong>
      </span>
      {isService && (
        <a href={logPath(stack, name, since && seconds(since))}>{since ? "Its log at the onset" : "Its log"}</a>
      )}
    </>
  );
}
