"""uv follows the user's pip configuration, or leaves the installation to pip."""

import pytest

from scripts.uv_install import pip_settings, uv_variables

LISTING = r"""
:env:.index-url='https://first.example/simple?a=b'
:env:.disable-pip-version-check='1'
download.no-index='true'
global.cert='/global.pem'
global.find-links='\n/wheels\n/more'
install.cert='/install.pem'
install.index-url='https://second.example/simple'
"""


def test_uv_gets_the_settings_that_pip_install_would_use():
    variables = uv_variables(pip_settings(LISTING))
    assert variables["UV_INDEX_URL"] == "https://first.example/simple?a=b"
    assert variables["SSL_CERT_FILE"] == "/install.pem"
    assert variables["UV_FIND_LINKS"] == "/wheels,/more"


@pytest.mark.parametrize(
    ("setting", "added"),
    [
        ({"cache-dir": "/scratch/pip"}, {"UV_CACHE_DIR": "/scratch/pip/uv"}),
        ({"no-cache-dir": "false"}, {"UV_NO_CACHE": "1"}),
        ({"retries": "10"}, {"UV_HTTP_RETRIES": "10"}),
        ({"require-virtualenv": "true", "progress-bar": "off"}, {}),
    ],
)
def test_uv_is_used_with_settings_that_do_not_affect_what_is_installed(setting, added):
    assert uv_variables(setting) == uv_variables({}) | added


@pytest.mark.parametrize("name", ["no-index", "proxy", "require-hashes"])
def test_uv_is_not_used_if_it_would_ignore_a_setting(name):
    with pytest.raises(SystemExit, match=name):
        uv_variables({name: "1"})
