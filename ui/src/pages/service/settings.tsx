// The tab that shows what a service is: the main parts of its spec, and the ingress rules that lead to it.

import type { ComponentChildren, VNode } from "preact";

import type { Autoscale } from "#proto/scaling";
import type { ContainerSpec, HealthCheck, SecretMount, Service, ServiceSpec } from "#proto/service";
import { list } from "../../api";
import { Concealed } from "../../components/concealed";
import { Card } from "../../components/layout";
import { Loaded } from "../../components/states";
import { duration, rate, seconds } from "../../format";
import { useQuery } from "../../live";
import { nameOf } from "../../names";
import { RuleMatch } from "../ingresses/rule-match";
import { rulesTo } from "../ingresses/rules";
import {
  amountsText,
  checkMethod,
  checkTiming,
  commandLine,
  HIDDEN,
  mountSource,
  portText,
  secretTarget,
} from "./spec";
import { reference } from "./summary";
import "./settings.css";

/** One without a value is left out. */
type Setting = [name: string, value: ComponentChildren];

export function SettingsTab({ service }: { service: Service }): VNode | null {
  const { spec } = service;
  if (!spec?.container) return null;
  const { env, mounts, secrets, configs, healthCheck } = spec.container;
  return (
    <>
      <div class="grid" style={{ "--column": "480px" }}>
        <Section title="Container" settings={program(spec.container)} />
        <Section
          title="Network"
          settings={[
            ["Ports", lines(spec.ports.map(portText))],
            ["Ingress", <IngressRules service={service} />],
          ]}
        />
        <Section title="Environment" settings={variables(env)} />
        <Section title="Resources" settings={resources(spec)} />
        {spec.autoscale && <Section title="Autoscaling" settings={autoscaling(spec.autoscale)} />}
        <Section title="Mounts" settings={mounts.map((mount) => [mount.target, mountSource(mount)])} />
        <Section title="Health check" settings={healthCheck ? health(healthCheck) : []} />
        <Section title="Secrets" settings={targets(secrets, "/run/secrets")} />
        <Section title="Configs" settings={targets(configs, "/run/configs")} />
      </div>
      <p class="muted">
        All settings:{" "}
        <code>
          warren {spec.job ? "job" : "service"} inspect {reference(service)}
        </code>
      </p>
    </>
  );
}

function Section({ title, settings }: { title: string; settings: Setting[] }): VNode {
  const shown = settings.filter(([, value]) => value);
  return (
    <Card title={title}>
      {shown.length === 0 ? (
        <p class="muted">none</p>
      ) : (
        <dl class="settings">
          {shown.map(([name, value]) => (
            <div key={name}>
              <dt>{name}</dt>
              <dd>{value}</dd>
            </div>
          ))}
        </dl>
      )}
    </Card>
  );
}

function IngressRules({ service }: { service: Service }): VNode {
  const query = useQuery(list.ingresses, { stack: service.stack });
  return (
    <Loaded query={query}>
      {(ingresses) => lines(rulesTo(nameOf(service), ingresses).map((rule) => <RuleMatch rule={rule} />))}
    </Loaded>
  );
}

/** Shows a value as it was written, or that it is hidden. */
function literal(text: string | undefined): ComponentChildren {
  if (text !== HIDDEN) return text && <code>{text}</code>;
  return (
    <span class="badge" title="Viewers cannot read this value">
      hidden
    </span>
  );
}

function lines(items: ComponentChildren[]): ComponentChildren {
  return items.length === 0 ? "none" : items.map((item) => <div>{item}</div>);
}

function program(container: ContainerSpec): Setting[] {
  return [
    ["Image", literal(container.image)],
    ["Digest", literal(container.imageDigest)],
    ["Registry secret", container.registrySecret],
    ["Command", literal(commandLine(container.command)) || (container.noEntrypoint ? "none" : "the image's")],
    ["Arguments", literal(commandLine(container.args))],
    ["Working directory", literal(container.workingDir)],
    ["User", literal(container.user)],
  ];
}

function variables(env: Record<string, string>): Setting[] {
  return Object.keys(env)
    .sort()
    .map((name) => {
      const value = literal(env[name] || '""');
      return [name, env[name] === HIDDEN ? value : <Concealed name={name}>{value}</Concealed>];
    });
}

function resources({ resources, constraints }: ServiceSpec): Setting[] {
  return [
    ["Limits", amountsText(resources?.limits) || "none"],
    ["Reservations", amountsText(resources?.reservations) || "none"],
    ["Constraints", lines(constraints.map(literal))],
  ];
}

/** Defaults are those that scaling.proto states. */
function autoscaling({ minReplicas, maxReplicas = 1, cpuMillis, requestsPerSecond, idleAfter }: Autoscale): Setting[] {
  const min = minReplicas ?? (idleAfter ? 0 : 1);
  return [
    ["Replicas", `${min} to ${maxReplicas}`],
    ["CPU target", cpuMillis !== undefined && `${Number(cpuMillis) / 1000} cores for each`],
    ["Request target", requestsPerSecond !== undefined && `${rate(requestsPerSecond)} for each`],
    ["Sleeps after", min === 0 && duration(idleAfter ? seconds(idleAfter) : 15 * 60)],
  ];
}

function health(check: HealthCheck): Setting[] {
  const { method, detail } = checkMethod(check);
  return [
    ["Check", [method, " ", literal(detail)]],
    ["Timing", checkTiming(check)],
  ];
}

function targets(mounts: SecretMount[], directory: string): Setting[] {
  return mounts.map((mount) => [mount.source, literal(secretTarget(mount, directory))]);
}
