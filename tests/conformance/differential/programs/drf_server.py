"""A register of residents and permits in Django REST framework. Its argument is the port."""

# ruff: noqa: E402 - Django must be configured before models and views are imported

import sys
from wsgiref.simple_server import make_server

import django
from django.conf import settings

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    INSTALLED_APPS=[__name__, "rest_framework", "django_filters", "drf_spectacular"],
    MIDDLEWARE=[
        "django.middleware.security.SecurityMiddleware",
        "django.middleware.http.ConditionalGetMiddleware",
        "django.middleware.common.CommonMiddleware",
    ],
    REST_FRAMEWORK={
        "DEFAULT_AUTHENTICATION_CLASSES": [],
        "DEFAULT_FILTER_BACKENDS": [
            "django_filters.rest_framework.DjangoFilterBackend",
            "rest_framework.filters.OrderingFilter",
        ],
        "DEFAULT_PARSER_CLASSES": ["rest_framework.parsers.JSONParser"],
        "DEFAULT_SCHEMA_CLASS": "drf_spectacular.openapi.AutoSchema",
        "PAGE_SIZE": 2,
        "UNAUTHENTICATED_USER": None,
    },
    ROOT_URLCONF=__name__,
    SECRET_KEY="not a secret",
    SPECTACULAR_SETTINGS={"TITLE": "Town", "COMPONENT_SPLIT_REQUEST": True},
)
django.setup()

from django.core.wsgi import get_wsgi_application
from django.db import connection, models
from django.http import HttpResponse, HttpResponseRedirect, JsonResponse
from django.urls import include, path
from django.utils.decorators import method_decorator
from django.views.decorators.http import etag
from drf_spectacular.utils import extend_schema
from drf_spectacular.views import SpectacularAPIView
from rest_framework import pagination, parsers, routers, serializers, viewsets
from rest_framework.decorators import action
from rest_framework.response import Response
from rest_framework.reverse import reverse
from scenario import PDF, RESIDENTS


class Resident(models.Model):
    card = models.CharField(max_length=20, unique=True)
    name = models.CharField(max_length=50)
    district = models.CharField(max_length=50)
    diagnosis = models.CharField(max_length=50, blank=True)
    passport = models.BinaryField(default=PDF)
    version = models.IntegerField(default=1)


class Permit(models.Model):
    holder = models.ForeignKey(Resident, models.CASCADE)
    zone = models.CharField(max_length=50)
    diagnosis = models.CharField(max_length=50, blank=True)


class ResidentSerializer(serializers.HyperlinkedModelSerializer):
    class Meta:
        model = Resident
        fields = ("url", "card", "name", "district", "diagnosis")
        extra_kwargs = {"url": {"lookup_field": "card"}}


class PermitSerializer(serializers.HyperlinkedModelSerializer):
    class Meta:
        model = Permit
        fields = ("url", "holder", "zone", "diagnosis")
        extra_kwargs = {"holder": {"lookup_field": "card"}}


class ScanSerializer(serializers.Serializer):
    file = serializers.FileField(write_only=True)
    title = serializers.CharField()


def get_version(request, card):
    resident = Resident.objects.filter(card=card).first()
    return resident and str(resident.version)


@method_decorator(etag(get_version), "retrieve")
@method_decorator(etag(get_version), "partial_update")
class ResidentViewSet(viewsets.ModelViewSet):
    queryset = Resident.objects.order_by("id")
    serializer_class = ResidentSerializer
    lookup_field = "card"
    pagination_class = pagination.PageNumberPagination
    filterset_fields = {"card": ["exact", "in"], "district": ["exact"], "diagnosis": ["endswith"]}

    def perform_update(self, serializer):
        serializer.save(version=serializer.instance.version + 1)

    @extend_schema(responses={201: ResidentSerializer})
    @action(["post"], detail=False, parser_classes=[parsers.FormParser])
    def register(self, request):
        return self.create(request)

    @extend_schema(responses={(200, "application/pdf"): bytes})
    @action(detail=True)
    def passport(self, request, card):
        headers = {"Content-Disposition": 'attachment; filename="passport.pdf"'}
        return HttpResponse(self.get_object().passport, "application/pdf", headers=headers)

    @extend_schema(request=ScanSerializer, responses={201: ScanSerializer})
    @action(["post"], detail=True, parser_classes=[parsers.MultiPartParser])
    def scan(self, request, card):
        scan = ScanSerializer(data=request.data)
        scan.is_valid(raise_exception=True)
        Resident.objects.filter(card=card).update(passport=scan.validated_data["file"].read())
        return Response(scan.data, 201)


class PermitViewSet(viewsets.ModelViewSet):
    queryset = Permit.objects.all()
    serializer_class = PermitSerializer
    pagination_class = pagination.CursorPagination
    ordering = "id"

    @action(detail=False)
    def latest(self, request):
        permit = Permit.objects.latest("id")
        return HttpResponseRedirect(reverse("permit-detail", [permit.id], request=request))

    @extend_schema(responses=PermitSerializer(many=True))
    @action(detail=False, ordering="diagnosis")
    def triage(self, request):
        """List the permits by diagnosis, which the cursor therefore contains."""
        return self.list(request)

    @action(detail=False)
    def crash(self, request):
        raise RuntimeError("Django responds with its HTML error page")

    @action(detail=False)
    def busy(self, request):
        return Response({"detail": "Try again later."}, 503, headers={"Retry-After": "120"})


def dump_database(request):
    tables = {model.__name__: list(model.objects.values()) for model in (Resident, Permit)}
    return JsonResponse(tables, json_dumps_params={"default": bytes.hex})


router = routers.SimpleRouter()
router.register("residents", ResidentViewSet)
router.register("permits", PermitViewSet)
urlpatterns = [
    path("api/", include(router.urls)),
    path("api/schema/", SpectacularAPIView.as_view()),
    path("state", dump_database),
]

with connection.schema_editor() as editor:
    editor.create_model(Resident)
    editor.create_model(Permit)
for values in RESIDENTS:
    holder = Resident.objects.create(**values)
    Permit.objects.create(holder=holder, zone=holder.district, diagnosis=holder.diagnosis)
make_server("127.0.0.1", int(sys.argv[1]), get_wsgi_application()).serve_forever()
