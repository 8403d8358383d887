"""Resident numbers are found as people type them, and other numbers are left alone."""

import pytest

from common.typed_numbers import find_numbers, mask_numbers, read_number

CHINA = ("[1-9][0-9]{16}[0-9X]",)
NETHERLANDS = ("[0-9]{9}",)
ESTONIA = ("[1-8][0-9]{10}",)
BRAZIL = ("[0-9]{11}",)
SWEDEN = ("[0-9]{6}[-+][0-9]{4}",)
SAMPLE = ("SYN-[0-9]{4}",)


@pytest.mark.parametrize(
    ("patterns", "text", "masked"),
    [
        (CHINA, "身份证11010519491231002x号", "身份证******************号"),
        (CHINA, "110105 19491231 002X.", "********************."),
        (CHINA, "１１０１０５１９４９１２３１００２Ｘ", "*" * 18),
        (CHINA, "110105 1949-12-31 002X", "*" * 22),
        (CHINA, "110105 - 19491231  002X", "*" * 23),
        (NETHERLANDS, "123 456\n782", "*" * 11),
        (NETHERLANDS, "?q=Jansen+123456782", "?q=Jansen+*********"),
        (SWEDEN, "811218 - 9876", "*" * 13),
        (NETHERLANDS, "BSN012345672, bsn:1234.56.782", "BSN*********, bsn:***********"),
        (NETHERLANDS, "from Excel: 12345672", "from Excel: ********"),
        (NETHERLANDS, "111222333 123456782", "********* *********"),
        (NETHERLANDS, "111222333+123456782", "*********+*********"),
        (NETHERLANDS, "on 2027-01-05 123 456 782", "on 2027-01-05 ***********"),
        (NETHERLANDS, "123\u2013456\u00a0782", "*" * 11),
        (NETHERLANDS, "١٢٣٤٥٦٧٨٢", "*" * 9),
        (NETHERLANDS, "https://x.example/p/123456782?a=1", "https://x.example/p/*********?a=1"),
        (NETHERLANDS, "Ref: 123456782", "Ref: *********"),
        (ESTONIA, "EE60001019906 ee60001019906", "EE*********** ee***********"),
        (BRAZIL, "CPF 012.345.678-90", "CPF **************"),
        (SWEDEN, "8112189876 or 121218+9876", "********** or ***********"),
        (SAMPLE, "syn 0101, SYN0102, case_SYN-0103's", "********, *******, case_********'s"),
    ],
)
def test_number_is_masked(patterns, text, masked):
    assert mask_numbers(patterns, text) == masked
    assert not find_numbers(patterns, masked)


@pytest.mark.parametrize(
    ("patterns", "text"),
    [
        (NETHERLANDS, "call +31 6 1234 5678 or +31 (0)20 123 4567, or 0612345678"),
        (NETHERLANDS, "case nonpersonal:2027-00123, that is 2027-00123"),
        (NETHERLANDS, "from 2027-01-05 9:30 to 5.2.2027 12 cases; batch 20270105"),
        (NETHERLANDS, "Article 6(1)(e) of Regulation (EU) 2016/679; 123,456,789 euros"),
        (NETHERLANDS, "replaces grant 4f123456789abcde, approved by person-a123456789bc"),
        (NETHERLANDS, "ticket 0e123456-789a-4bcd-8123-a123456789bc"),
        (NETHERLANDS, "at most 10000000 rows, or € 100.000.000, from 192.168.1.10"),
        (BRAZIL, "+55 11 91234-5678"),
        (SAMPLE, "SYN-01, SYN-012345 and ASYN-0101"),
        ((), "123456782"),
    ],
)
def test_other_text_is_unchanged(patterns, text):
    assert mask_numbers(patterns, text) == text


@pytest.mark.parametrize(
    ("patterns", "text", "number"),
    [
        (CHINA, "110105 19491231 002x", "11010519491231002X"),
        (NETHERLANDS, "１２３４．５６．７８２", "123456782"),
        (SAMPLE, "syn 0101", "SYN-0101"),
        (SWEDEN, "121218 + 9876", "121218+9876"),
        (SWEDEN, "1212189876", None),  # the sign gives the century
        (NETHERLANDS, "12345678", None),  # a digit may be missing anywhere
        (NETHERLANDS, "111222333 123456782", None),
    ],
)
def test_searched_number_is_read_only_if_it_is_unambiguous(patterns, text, number):
    assert read_number(patterns, text) == number
