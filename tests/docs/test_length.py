from pathlib import Path

ROOT = Path(__file__).parents[2]
GENERATED = ("cli.md", "metrics.md", "python.md")


def test_the_manual_stays_short():
    pages = [
        page for page in ROOT.glob("docs/**/*.md") if page.name not in GENERATED and page.parent.name != "decisions"
    ]
    assert sum(len(page.read_text().split()) for page in [ROOT / "README.md", *pages]) < 38_000
