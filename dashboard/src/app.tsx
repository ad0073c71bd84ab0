import { computed } from "@preact/signals";
import type { ComponentChildren } from "preact";
import { useEffect, useRef } from "preact/hooks";
import { cluster } from "./live/cluster.ts";
import { freshness } from "./live/freshness.ts";
import { pageOf, type Route, route } from "./router.ts";
import { DiscardDialog } from "./ui/discard-dialog.tsx";
import { FreshnessBadge, OldBanner } from "./ui/freshness.tsx";
import { KeyButton } from "./ui/key-button.tsx";
import { KeyGate } from "./ui/key-dialog.tsx";
import { Outcome } from "./ui/outcome.tsx";
import { Empty } from "./ui/parts.tsx";
import { chooseTheme, type Theme, theme } from "./ui/theme.ts";
import { ClusterPage } from "./views/cluster/page.tsx";
import { CreatePage } from "./views/create/page.tsx";
import { OverviewPage } from "./views/overview/page.tsx";
import { ResourcePage } from "./views/resource/page.tsx";
import { TemplatesPage } from "./views/templates/list.tsx";
import { TemplatePage } from "./views/templates/page.tsx";
import { UsagePage } from "./views/usage/page.tsx";
import { textOf } from "./words/names.ts";

function NavLink({ to, on, children }: { to: string; on: boolean; children: ComponentChildren }) {
  return (
    <a href={to} aria-current={on ? "page" : undefined}>
      {children}
    </a>
  );
}

const THEMES: Record<Theme, string> = { system: "Auto", light: "Light", dark: "Dark" };

function ThemeSwitch() {
  return (
    <label class="theme">
      <span class="sr">Theme</span>
      <span class="half" aria-hidden="true" />
      <select value={theme.value} onChange={(event) => chooseTheme(event.currentTarget.value as Theme)}>
        {Object.entries(THEMES).map(([value, label]) => (
          <option key={value} value={value}>
            {label}
          </option>
        ))}
      </select>
    </label>
  );
}

function Header({ view }: { view: Route["view"] }) {
  return (
    <header class="top">
      <div class="top-in">
        <a class="brand" href="#/" aria-label="RateQueue: overview">
          <span class="mark" aria-hidden="true">
            <i />
            <i />
            <i />
          </span>
          <span class="brand-name">RateQueue</span>
        </a>
        <nav aria-label="Views">
          <NavLink to="#/" on={view === "overview" || view === "resource"}>
            Overview
          </NavLink>
          <NavLink to="#/templates" on={view === "templates" || view === "template"}>
            Templates
          </NavLink>
          <NavLink to="#/usage" on={view === "usage"}>
            Usage
          </NavLink>
          <NavLink to="#/cluster" on={view === "cluster"}>
            Cluster
          </NavLink>
          <NavLink to="#/new" on={view === "new"}>
            New
          </NavLink>
        </nav>
        <span class="grow" />
        {cluster.value && <span class="cluster-name">{cluster.value.name}</span>}
        <FreshnessBadge />
        <KeyButton />
        <ThemeSwitch />
      </div>
    </header>
  );
}

function View({ of }: { of: Route }) {
  switch (of.view) {
    case "overview":
      return <OverviewPage />;
    case "resource":
      return <ResourcePage key={of.name} name={of.name} />;
    case "templates":
      return <TemplatesPage />;
    case "template":
      return <TemplatePage key={of.name} name={of.name} />;
    case "usage":
      return <UsagePage query={of.query} />;
    case "cluster":
      return <ClusterPage />;
    case "new":
      return <CreatePage key={of.isTemplate} isTemplate={of.isTemplate} />;
    case "unknown":
      return (
        <Empty title="Page not found">
          <p>
            Go to the <a href="#/">overview</a>.
          </p>
        </Empty>
      );
  }
}

function title(of: Route): string {
  const names = {
    overview: "Overview",
    templates: "Templates",
    usage: "Usage",
    cluster: "Cluster",
    new: "New",
    unknown: "Not found",
  };
  return `${"name" in of ? textOf(of.name) : names[of.view]} · RateQueue`;
}

/** A signal, so that a change updates only the attribute. */
const mainClass = computed(() => (freshness.value?.state === "old" ? "stale" : ""));

export function App() {
  const main = useRef<HTMLElement>(null);
  const shown = route.value;
  const first = useRef(true);

  // Move screen reader and keyboard focus to the new view.
  useEffect(() => {
    document.title = title(shown);
    if (first.current) first.current = false;
    else main.current?.focus({ preventScroll: true });
  }, [pageOf(shown)]);

  return (
    <>
      <button type="button" class="skip" onClick={() => main.current?.focus()}>
        Skip to the content
      </button>
      <Header view={shown.view} />
      <OldBanner />
      <main ref={main} id="main" tabIndex={-1} class={mainClass}>
        <KeyGate needsRead={shown.view !== "new"}>
          <Outcome page={pageOf(shown)} />
          <DiscardDialog page={pageOf(shown)} />
          <View of={shown} />
        </KeyGate>
      </main>
    </>
  );
}
