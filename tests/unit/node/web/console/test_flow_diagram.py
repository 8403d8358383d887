"""`flow_diagram`: the rows and lines of the data flow diagram."""

from node.web.console.flow_diagram import HEIGHT_PX, OTHERS, ROWS_MAX, Flow, Row, lay_out


def test_flows_of_one_pair_form_one_line() -> None:
    diagram = lay_out([Flow("tax", "bus", 1), Flow("tax", "bus", 3), Flow("tax", "school", 16)])
    assert diagram.providers == [Row("tax", 1, 20, is_failing=False)]
    assert [(row.name, row.requests) for row in diagram.consumers] == [("school", 16), ("bus", 4)]
    assert [(line.flow.requests, line.width_px) for line in diagram.lines] == [(16, 18), (4, 9)]


def test_least_active_departments_share_a_row_unless_they_are_failing() -> None:
    flows = [Flow("tax", f"consumer-{number}", number) for number in range(1, 46)]
    diagram = lay_out([Flow("tax", "licences", 0, is_failing=True), *flows])
    assert len(diagram.consumers) == len(diagram.lines) == ROWS_MAX
    assert diagram.consumers[-2:] == [
        Row("licences", 1, 0, is_failing=True),
        Row(OTHERS, 35, sum(range(36)), is_failing=False),
    ]
    assert diagram.lines[-1].flow.is_failing, "it is drawn on top of the others"


def test_lines_end_within_the_row_of_their_department() -> None:
    diagram = lay_out([Flow(f"p{a}", f"c{b}", 100) for a in range(12) for b in range(12)])
    providers = [row.name for row in diagram.providers]
    for line in diagram.lines:
        start = float(line.path.removeprefix("M0 ").partition("C")[0])
        assert start // (HEIGHT_PX / 12) == providers.index(line.flow.provider)


def test_diagram_without_flows_is_empty() -> None:
    assert lay_out([]).lines == []
